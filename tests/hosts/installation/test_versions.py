"""A push refuses to make a node older than 3.0 run beside one that cannot link with it."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from raftcluster.errors import Refusal
from raftcluster.hosts.installation.paths import HostPaths
from raftcluster.hosts.installation.rollout import Work
from raftcluster.hosts.installation.target import InstalledState, TargetHost
from raftcluster.hosts.installation.versions import check_versions
from raftcluster.hosts.remote.shell import LocalShell
from tests.hosts.installation.samples import FACTS

BARE = InstalledState()


def stopped(version: str) -> InstalledState:
    return InstalledState(node=True, version=version)


def running(version: str) -> InstalledState:
    return replace(stopped(version), running="python")


def packaged(version: str) -> InstalledState:
    return InstalledState(adopted="/usr/bin/raftcluster", version=version)


@pytest.mark.parametrize(
    ("upgrade", "pushed", "hosts", "unnamed", "refused"),
    [
        (True, "4.0.0", [running("3.0.0"), running("3.0.1")], ["3.0.0"], ""),
        (True, "4.0.0", [running("3.0.0"), running("2.0.1")], [], "mx1"),
        (True, "4.0.0", [running("3.0.0")], ["2.0.1"], "other0"),
        (True, "4.0.0", [running("3.0.0")], [None], "other0"),
        (True, "4.0.0", [stopped("2.0.1"), stopped("0.4.0")], [], ""),
        (True, "4.0.0", [stopped("2.0.1"), running("2.0.1")], [], "mx1"),
        (True, "4.0.0", [running("4.0.0"), stopped("2.0.1")], [], ""),
        (True, "2.0.1", [running("4.0.0")], [], "mx0"),
        (False, "4.0.0", [running("2.0.1"), BARE], [], "mx0"),
        (False, "4.0.0", [BARE], ["2.0.1"], "other0"),
        (False, "4.0.0", [BARE, packaged("2.0.1")], [], "mx1"),
        (False, "4.0.0", [BARE, packaged("3.0.0")], ["3.0.0"], ""),
    ],
)
def test_push_is_refused_if_nodes_that_cannot_link_would_run_together(
    upgrade: bool, pushed: str, hosts: list[InstalledState], unnamed: list[str | None], refused: str
) -> None:
    works = [
        Work(TargetHost(f"mx{number}", LocalShell(), FACTS, HostPaths()), enter=True, found=found)
        for number, found in enumerate(hosts)
    ]
    rows = [{"name": f"other{number}", "linked": True, "version": each} for number, each in enumerate(unnamed)]
    status = {"members": [*rows, {"name": "down", "linked": False, "version": None}]}
    expected = pytest.raises(Refusal, match=f"raftcluster on {refused} is older") if refused else nullcontext()
    with expected:
        check_versions(works, [status], pushed, upgrade=upgrade)
