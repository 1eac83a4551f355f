"""Real nodes of releases before 3.0: they are refused as peers, and their clusters open once all hosts are upgraded.

The nodes are processes on the loopback. Each release is installed from the history of the checkout.
"""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import LinkRefused
from raftcluster.cli.main import main
from raftcluster.internal.old_releases import UPGRADE_REMEDY
from raftcluster.lifecycle.forming import protocol
from raftcluster.lifecycle.forming.roster import Roster
from tests.e2e.member_process import MARKS, Process
from tests.released.member import SECONDS
from tests.support.checkout import ROOT
from tests.support.helpers import eventually
from tests.support.program import FEATURES

pytestmark = [pytest.mark.nightly(part="releases"), pytest.mark.timeout(600)]

Installed = Callable[[str], Path]
WHOLE_LOG = 100_000


def form(nodes: list[Process], version: Path, keep_entries: int = 10) -> None:
    founder, *others = nodes
    founder.launch(version)
    founder.do("init")
    founder.do("open", keep_entries)
    for voters, node in enumerate(others, 2):
        node.launch(version)
        node.do("join", founder.port, founder.do("call", "members.invite", node.name))
        node.do("open", keep_entries)
        node.wait_for_voters(voters)
    for node in nodes:
        node.wait_for_voters(len(nodes))


def start(nodes: list[Process], version: Path, keep_entries: int = 10) -> None:
    """Start stopped nodes together, because the first would wait for a quorum by itself."""
    for node in nodes:
        node.launch(version)
        node.children[-1].tell(json.dumps(["open", keep_entries]))
    for node in nodes:
        assert json.loads(node.children[-1].line(2 * SECONDS)) == {"value": None}


def change_settings(node: Process) -> None:
    """Run `greylist settings` with changes that need features which 0.9.1 does not enable by itself."""
    node.do("serve_control")
    words = ["-C", str(node.path), "greylist", "settings", "delay=5", "spf=off", "--json"]
    result = CliRunner().invoke(main, words)
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["delay"] == 5


def test_old_member_and_new_member_refuse_each_other_and_say_why(nodes: list[Process], installed: Installed) -> None:
    form(nodes, installed("2.0.1"))
    # The middle id has an ordinary link to one of its peers, and a reverse link to the other.
    _, upgraded, _ = in_order = sorted(nodes, key=lambda node: node.do("call", "status")["id"])
    old = [node for node in in_order if node is not upgraded]
    upgraded.stop()

    with raftcluster.Node.open(upgraded.path, ready_seconds=0, nameservers="none") as node:
        with pytest.raises(raftcluster.Unavailable, match=r"runs raftcluster 2\.0\.1 cannot be") as caught:
            node.wait_ready(3)
        assert UPGRADE_REMEDY in caught.value.remedy
        eventually(lambda: UPGRADE_REMEDY in str(node.status()["next_step"]), SECONDS, "the new node's status")
        for peer in old:
            eventually(lambda peer=peer: UPGRADE_REMEDY in peer.children[-1].log.read_text(), SECONDS, "an old log")
            eventually(lambda peer=peer: UPGRADE_REMEDY in str(peer.do("call", "status")), SECONDS, "its status")
        assert [row["name"] for row in node.status()["members"] if row["linked"]] == [upgraded.name]
    old[0].do("use", next(MARKS))


def test_new_host_does_not_join_an_old_cluster(nodes: list[Process], installed: Installed) -> None:
    old, new, _ = nodes
    form([old], installed("2.0.1"))
    address, token = ("127.0.0.1", old.port), old.do("call", "members.invite", new.name)

    with pytest.raises(LinkRefused, match=r"runs raftcluster 2\.0\.1") as caught:
        raftcluster.join(new.path, address=address, token=token, node=new.name, listen=("127.0.0.1", new.port))
    assert caught.value.remedy == UPGRADE_REMEDY
    assert old.do("has_voters", 1)

    roster = Roster("mail", {each.name: ("127.0.0.1", each.port) for each in (old, new)}, bytes(range(32)))
    with pytest.raises(LinkRefused, match=r"runs raftcluster 2\.0\.1"):
        protocol.ask(roster, address, "", protocol.Question(roster.name, roster.listing, new.name))


def test_upgrading_cluster_refuses_an_old_joiner_and_admits_one_of_3_0(
    nodes: list[Process], installed: Installed
) -> None:
    mx1, mx2, mx3 = nodes
    form([mx1], installed("3.0.0"))
    mx2.join(mx1, ROOT, voters=2)

    mx3.launch(installed("2.0.1"))
    _, message, _ = mx3.ask("join", mx2.port, mx2.do("call", "members.invite", mx3.name))["error"]
    assert "mx3 cannot join: it runs raftcluster/2.0.1, which is older than 3.0" in message
    assert mx2.do("has_voters", 2)

    mx3.join(mx2, installed("3.0.0"), voters=3)


def test_member_of_3_0_that_first_joined_as_an_old_release_can_rejoin(
    nodes: list[Process], installed: Installed
) -> None:
    """Its request still names the product `raftcluster/2.0.1`."""
    _, mx2, mx3 = nodes
    form(nodes, installed("2.0.1"))
    for node in nodes:
        node.stop()
        start([node], installed("3.0.0"))
    mx2.stop()
    start([mx2], ROOT)
    mx3.stop()

    mx3.launch(installed("3.0.0"))
    mx3.do("rejoin", mx2.port)
    mx3.do("open")
    mx3.wait_for_voters(3)


def test_cluster_of_0_4_with_a_member_that_stopped_earlier_opens_with_equal_tables(
    nodes: list[Process], installed: Installed
) -> None:
    """The member that is behind must apply the old entries by the old rules, as the others did."""
    mx1, mx2, mx3 = nodes
    form(nodes, installed("0.4.0"), WHOLE_LOG)
    mx3.do("use", next(MARKS))
    mx3.stop()
    for node in (mx1, mx2, mx1, mx2):
        node.do("use", next(MARKS))
    mx1.do("check_many", 600)
    mx1.stop()
    mx2.kill()

    start(nodes, ROOT, WHOLE_LOG)
    eventually(lambda: all({*node.do("enabled")} == {*FEATURES} for node in nodes), SECONDS, "all features are enabled")
    for node in nodes:
        node.do("use", next(MARKS))
    mx1.do("verify")
    assert not any(node.snapshot_senders() for node in nodes), "a snapshot would hide a difference"
    assert mx1.do("has_voters", 3)


def test_cluster_of_0_9_1_with_a_member_down_accepts_settings_after_the_upgrade(
    nodes: list[Process], installed: Installed
) -> None:
    mx1, mx2, mx3 = nodes
    form(nodes, installed("0.9.1"))
    assert "raftcluster.greylist-any-delay" not in mx1.do("enabled")
    mx3.stop()
    mx2.stop()
    mx1.kill()

    start([mx1, mx2], ROOT)
    change_settings(mx1)
    upgrades = [subject for action, subject in mx1.do("changes") if action == "upgrade" and " from " in subject]
    assert sorted(subject.split()[0] for subject in upgrades) == ["mx1", "mx2"]
    assert mx1.do("products")[2] == "raftcluster/0.9.1"

    start([mx3], ROOT)
    eventually(lambda: {*mx1.do("enabled")} == {*FEATURES}, SECONDS, "all features are enabled")
    mx1.do("verify")
