"""What `setup` and `push` conclude from the hosts that have a node, or that may have one."""

from dataclasses import replace
from typing import Any

import pytest

from raftcluster.errors import PushFailed, Refusal
from raftcluster.hosts.deployment import _check_nodes
from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.discovery.host_checks import CheckedHost
from raftcluster.hosts.installation.clones import find_clones
from raftcluster.hosts.installation.enrolment import MemberCommand
from raftcluster.hosts.installation.quarantine_options import quarantine_options
from raftcluster.hosts.remote.ssh import Failure, SshFailed
from tests.hosts.installation.samples import FACTS

QUARANTINE = {"address": "127.0.0.1:9779", "release": "[::1]:9780", "limit": 100}


def host(number: int, member: int) -> CheckedHost:
    """Return the host mx<number>, which has the data of the member mx<member>."""
    node = {"node_id": f"n{member}", "name": f"mx{member}", "advertise": [f"192.0.2.{member}", 9777]}
    return CheckedHost(Candidate(f"mx{number}", (f"192.0.2.{number}",)), replace(FACTS, boot=str(number), node=node))


def running(member: int, *linked: int) -> MemberCommand:
    rows = [{"id": f"n{number}", "linked": number in (member, *linked)} for number in (1, 2)]
    return lambda *words: {"id": f"n{member}", "members": rows}


def stopped(*words: str) -> Any:
    raise PushFailed("no node runs")


@pytest.mark.parametrize(
    ("commands", "is_clone"),
    [
        pytest.param({"mx1": running(1), "mx2": stopped, "mx3": stopped}, True, id="the original is named too"),
        pytest.param({"mx1": running(1, 2), "mx3": stopped}, True, id="a member is linked to the original"),
        pytest.param({"mx1": running(1, 2), "mx3": running(2)}, True, id="the clone runs and is kept out"),
        pytest.param({"mx1": running(1, 2), "mx3": running(2, 1)}, False, id="the member is behind NAT"),
        pytest.param({"mx1": running(1), "mx3": stopped}, False, id="the member may have moved"),
    ],
)
def test_cloned_node_is_detected_if_the_original_is_reachable(
    commands: dict[str, MemberCommand], is_clone: bool
) -> None:
    hosts = [each for each in (host(1, 1), host(2, 2), host(3, 2)) if each.name in commands]
    errors = find_clones(hosts, None, commands, "/data")
    assert list(errors) == (["mx3"] if is_clone else [])


@pytest.mark.parametrize(
    ("statuses", "size"),
    [
        ([], None),
        ([{"role": "leader", "quarantine": QUARANTINE}, {"role": "voter"}], None),
        ([{"role": "leader", "quarantine": QUARANTINE}, {"role": "observer"}], 100),
        ([{"role": "voter", "quarantine": QUARANTINE | {"limit": limit}} for limit in (100, 300, 200)], 300),
        ([{"role": "leader", "quarantine": QUARANTINE | {"release": "it's"}}], None),
    ],
)
def test_new_voter_inherits_quarantine_options_from_existing_voters(
    statuses: list[dict[str, Any]], size: int | None
) -> None:
    expected = f"--quarantine 127.0.0.1:9779 --release [::1]:9780 --quarantine-size {size}" if size else ""
    assert quarantine_options(statuses) == expected


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        (
            {"facts": None, "failure": SshFailed("No route to host", Failure.UNREACHABLE, subject="mx2", remedy="")},
            "mx2 cannot be queried: No route to host",
        ),
        ({"facts": replace(FACTS, node=None, directory="unknown")}, "may not read the data directory on mx2"),
        ({"facts": replace(FACTS, node=None, directory="")}, "there is no node on mx2"),
    ],
)
def test_upgrade_reports_why_a_host_failed_the_node_check(changes: dict[str, Any], text: str) -> None:
    with pytest.raises(Refusal, match=text):
        _check_nodes([host(1, 1), replace(host(2, 2), **changes)])
