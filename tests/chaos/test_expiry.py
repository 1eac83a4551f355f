"""Clusters of real processes are killed, and started months later by their clocks."""

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from raftcluster.errors import RaftclusterError
from tests.support import fake_clock
from tests.support.helpers import eventually
from tests.support.served import SECONDS, Served, ServedCluster, retried

pytestmark = pytest.mark.nightly(part="releases")

SERVE = (
    "import os, raftcluster.internal.failpoints as points, raftcluster.cli.main as cli; "
    "points.environment = lambda: {k: v for k, v in os.environ.items() if 'FAKE' in k or k == 'LD_PRELOAD'}; cli.main()"
)
"""The command, with a minting child that has the same clock: otherwise it gets no environment."""


class Dated(Served):
    day = 0
    """Days from today on its clock, from its next start on."""
    failpoint = ""

    def command(self) -> list[str]:
        variables = [f"LD_PRELOAD={fake_clock.preload()}", f"FAKETIME=+{self.day}d"]
        variables += ["FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_DISABLE_SHM=1", "NO_FAKE_STAT=1"]
        variables += [f"RAFTCLUSTER_FAILPOINT={self.failpoint}"] if self.failpoint else []
        return ["env", *variables, sys.executable, "-P", "-c", SERVE, *super().command()[4:]]


@contextmanager
def switched_off(folder: Path, size: int, end: Callable[[Served], object] = Served.kill) -> Iterator[list[Served]]:
    with ServedCluster(folder, size, Dated) as cluster:
        for _ in range(size - 1):
            cluster.grow()
        retried(lambda: cluster.nodes[0].client.config.set("kept", 7), "the first change")
        eventually(cluster.settled, SECONDS)
        for node in cluster.nodes:
            end(node)
        yield cluster.nodes


def start(day: int, *nodes: Served, failpoint: str = "") -> None:
    for node in nodes:
        node.kill()
    for node in nodes:
        assert isinstance(node, Dated)
        node.day, node.failpoint = day, failpoint
        node.launch()


def wait_until_renewed(*nodes: Served) -> None:
    """Wait until exactly these nodes vote, with new certificates and their old data.

    The only alarm allowed is the one for a member that is away.
    """

    def is_renewed(node: Served) -> bool:
        with suppress(RaftclusterError):
            status = node.client.status()
            expected = {"member-down"} if len(status["members"]) > len(nodes) else set()
            is_well = status["leader"] and {*status["alarms"]} == expected and node.client.certs.show().pending is None
            return bool(is_well and status.get("certificate_days", 0) >= 89 and len(status["voters"]) == len(nodes))
        return False

    eventually(lambda: all(map(is_renewed, nodes)), 2 * SECONDS, "new certificates")
    for node in nodes:
        assert node.client.config.get("kept") == 7


def day_of(node: Served) -> int:
    """Return the node's cluster time in days from today."""
    return round((node.client.status()["cluster_time_ms"] / 1000 - time.time()) / 86_400)


def wait_for_log(node: Served, text: str) -> None:
    eventually(lambda: text in node.log(), SECONDS, text)


def test_single_node_renews_its_expired_certificate_at_startup(tmp_path: Path) -> None:
    with switched_off(tmp_path, 1) as nodes:
        start(200, *nodes)
        wait_until_renewed(*nodes)
        assert day_of(nodes[0]) == 200


@pytest.mark.parametrize(("shown", "true"), [(40, 0), (365, 0), (40, 10), (200, 200)])
def test_cluster_clock_stays_behind_until_both_voters_restart(tmp_path: Path, shown: int, true: int) -> None:
    with switched_off(tmp_path, 2, Served.stop) as (a, b):
        start(shown, b)
        wait_for_log(b, f"cluster time is {shown} days behind")
        assert day_of(b) == 0
        start(true, a)
        eventually(lambda: len(b.client.status()["voters"]) == 2, SECONDS, "both vote")
        eventually(lambda: day_of(b) == true, SECONDS, "the true date")
        if shown == true:
            wait_until_renewed(a, b)


def test_cluster_renews_expired_certificates_after_months_and_years_offline(tmp_path: Path) -> None:
    with switched_off(tmp_path, 3) as nodes:
        for day in (95, 1500):
            start(day, *nodes)
            wait_until_renewed(*nodes)


def test_certificates_are_renewed_when_hosts_restart_days_apart(tmp_path: Path) -> None:
    with switched_off(tmp_path, 3) as (a, b, c):
        start(200, c)
        wait_for_log(c, "certificate has expired")
        start(230, c, b)
        wait_until_renewed(c, b)
        start(236, c, b, a)
        wait_until_renewed(a, b, c)


def test_host_that_misses_certificate_renewal_cannot_reconnect(tmp_path: Path) -> None:
    with switched_off(tmp_path, 3) as (a, b, c):
        start(200, a, b)
        wait_until_renewed(a, b)
        start(208, a, b, c)
        wait_for_log(c, "its old key is not accepted any more")
        c.kill()
        retried(lambda: a.client.members.remove(c.name), "the removal")
        assert len(a.client.members.list()) == 2


def test_old_node_key_is_rejected_even_after_all_certificates_expire(tmp_path: Path) -> None:
    with switched_off(tmp_path, 3) as (a, b, c):
        shutil.copytree(c.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock"))
        start(70, a, b, c)
        wait_until_renewed(a, b, c)
        c.kill()
        shutil.rmtree(c.directory)
        (tmp_path / "copy").rename(c.directory)
        start(300, a, b, c)
        wait_for_log(c, "that key is not registered for")
        wait_until_renewed(a, b)


def test_cluster_recovers_from_a_crash_during_certificate_renewal(tmp_path: Path) -> None:
    with switched_off(tmp_path, 2) as (a, b):
        start(70, a, b, failpoint="members.keep")  # the new keys are pinned, their certificates not stored
        eventually(lambda: any(node.child.process.poll() for node in (a, b)), SECONDS)
        start(300, a, b)
        wait_until_renewed(a, b)
