"""Real nodes whose directories are rolled back to an earlier copy."""

import json
import re
import shutil

import pytest

from raftcluster import Node
from raftcluster.backup import recover
from raftcluster.consensus.election import Election
from raftcluster.consensus.ports import Timing
from raftcluster.errors import Excluded, StorageFailed
from raftcluster.internal import limits
from tests.consensus.exclusion import assert_excluded
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LASTING_LEADER = Timing(check_quorum=3600.0, compare=0.05)


def copy_directories(cluster, *numbers):
    """Copy while all of them are stopped, so that no copy has a receipt that is later than another copy."""
    for number in numbers:
        cluster.stop(number)
        shutil.copytree(cluster.path(number), cluster.path(number).with_suffix(".copy"))
    for number in numbers:
        cluster.start(number)
    eventually(cluster.settled, SECONDS)


def roll_back(cluster, number, *parts):
    for part in parts or [""]:
        shutil.rmtree(cluster.path(number) / part)
        shutil.copytree(cluster.path(number).with_suffix(".copy") / part, cluster.path(number) / part)


def change(cluster, value, times):
    """Change settings, and wait until the running nodes have each other's receipts for that."""
    first = next(iter(cluster.nodes.values()))
    for number in range(times):
        first.config.set(f"a/b{number}", value)
    index = first.status()["applied_index"]

    def has_receipts(number, node):
        receipts = json.loads((cluster.path(number) / "receipts.json").read_text())["receipts"]
        peers = [peer.id for peer in cluster.nodes.values() if peer is not node]
        return all(receipts.get(peer, {}).get(node.id, 0) >= index for peer in peers)

    eventually(lambda: all(has_receipts(*each) for each in cluster.nodes.items()), SECONDS, "receipts")


def alarm_names(cluster, by, *numbers):
    alarm = cluster.nodes[by].status()["alarms"].get("rolled-back", "")
    return all(f"mx{number} was rolled back" in alarm for number in numbers)


def assert_stops(cluster, number, *, may_refer=False):
    failure = eventually(lambda: cluster.nodes[number].failure, SECONDS, f"mx{number} stops")
    assert isinstance(failure, Excluded)
    assert f"mx{number} was rolled back" in str(failure)
    cluster.stop(number)
    with pytest.raises(Excluded) as refused:
        cluster.start(number)
    repair = r"raftcluster (-C \S+ )?(rejoin|recover)"
    # A node that stopped before it learned of another rollback cannot judge that member, and refers to a running one.
    if may_refer and refused.value.remedy.startswith("on mx0: follow raftcluster status there"):
        eventually(lambda: re.search(repair, str(cluster.nodes[0].status()["next_step"])), SECONDS, "advice on mx0")
    else:
        assert re.search(repair, refused.value.remedy)


@pytest.mark.parametrize("parts", [(), ("log", "tables")], ids=["directory", "stores"])
def test_rolled_back_member_stops_and_triggers_an_alarm(tmp_path, parts, monkeypatch):
    with Cluster(tmp_path, 3) as cluster:
        # Roll mx2 back to before three changes.
        copy_directories(cluster, 2)
        change(cluster, 1, 3)
        cluster.stop(2)
        roll_back(cluster, 2, *parts)
        if parts:  # It knows at its start, and has only this time to link with the others and tell them.
            monkeypatch.setattr(limits, "ROLL_CALL_SECONDS", SECONDS)

        # At its return it stops, and both peers raise an alarm.
        rollback_detector = cluster.start(2, ready_seconds=0)._exclusions.rollback_detector
        eventually(lambda: alarm_names(cluster, 0, 2) and alarm_names(cluster, 1, 2), SECONDS, "alarms")
        if parts:
            rollback_detector._stop_at -= SECONDS
        assert_stops(cluster, 2)
        assert alarm_names(cluster, 0, 2)
        assert alarm_names(cluster, 1, 2)
        eventually(lambda: "member-excluded" in (cluster.path(1) / "events.log").read_text(), SECONDS, "an event")

        # Removing the member ends the alarm.
        cluster.nodes[0].members.remove("mx2")
        assert "rolled-back" not in cluster.nodes[0].status()["alarms"]


@pytest.mark.nightly
@pytest.mark.parametrize(("lost", "since"), [(5, 1), (1, 8)])
def test_majority_with_rolled_back_data_stops_when_an_intact_node_returns(tmp_path, lost, since):
    with Cluster(tmp_path, 3) as cluster:
        # Copy two of the three nodes, and make changes that the copies lack.
        copy_directories(cluster, 1, 2)
        change(cluster, "before", lost)
        for number in range(3):
            cluster.stop(number)

        # Roll those two back. As a majority, they begin a second history.
        for number in (1, 2):
            roll_back(cluster, number)
            cluster.start(number, ready_seconds=0)
        change(cluster, "after", since)

        # The intact node returns, and both stop.
        cluster.start(0, ready_seconds=0)
        assert_stops(cluster, 1, may_refer=True)
        assert_stops(cluster, 2, may_refer=True)
        eventually(lambda: alarm_names(cluster, 0, 1, 2), SECONDS, "the alarm")

    # Either history can be recovered.
    for number, value in ((0, "before"), (1, "after")):
        recover(cluster.path(number), confirm="test")
        with Node.open(cluster.path(number)) as node:
            assert node.config.get("a/b0") == value


def start_without_leader(cluster, *numbers):
    nodes = [cluster.start(number, ready_seconds=0, timing=LASTING_LEADER) for number in numbers]
    eventually(lambda: all(len(node._replica.guard.linked) == len(nodes) - 1 for node in nodes), SECONDS, "links")


def elect(node):
    node._runtime.call(lambda replica: replica.engine.campaign(), deadline=SECONDS)


def withhold_commits_and_receipts(node):
    """Keep `node` at the moment at which it has stored an entry, but has heard of neither its commit nor a receipt."""
    dispatcher = node._exclusions.dispatcher
    deliver, commit_index = dispatcher.deliver, node._replica.engine.commit_index

    def deliver_entries(peer, message):
        if message["type"] == "append_entries":
            deliver(peer, {**message, "commit_index": commit_index})
        elif message["type"] != "evidence":
            deliver(peer, message)

    dispatcher.deliver = deliver_entries


def test_divergence_is_detected_after_a_majority_restarts_from_old_data(tmp_path, monkeypatch):
    """The majority uses a term twice, so Raft takes the third node's entry for the one that has replaced it."""
    with Cluster(tmp_path, 3) as cluster:
        leader = cluster.leader()
        follower, third = sorted({0, 1, 2} - {leader})
        for number in (third, follower, leader):  # The leader stops last, so no log is longer than its own.
            cluster.stop(number)
            shutil.copytree(cluster.path(number), cluster.path(number).with_suffix(".copy"))

        # Without pre-votes only `elect` starts an election, so both histories have the same term.
        monkeypatch.setattr(Election, "start_pre_vote", lambda election: False)
        start_without_leader(cluster, leader, follower, third)

        # First history: the third node stores a change, but never learns that it was committed.
        withhold_commits_and_receipts(cluster.nodes[third])
        elect(cluster.nodes[leader])
        cluster.nodes[leader].config.set("a/lost", 1)
        index, journal = cluster.nodes[leader].status()["applied_index"], cluster.nodes[third]._replica.journal
        eventually(lambda: journal.durable_index >= index, SECONDS, "the entry on the third node")
        for number in (third, follower, leader):
            cluster.stop(number)

        # Second history: the other two are rolled back, and write until the log digests no longer cover that entry.
        roll_back(cluster, leader)
        roll_back(cluster, follower)
        start_without_leader(cluster, leader, follower)
        elect(cluster.nodes[leader])
        while cluster.nodes[leader].status()["applied_index"] < journal.last_index + limits.EVIDENCE_DIGESTS:
            cluster.nodes[leader].config.set("a/later", cluster.nodes[leader].status()["applied_index"])

        # The third node returns and applies its own entry. Only its tables reveal the difference.
        returned = cluster.start(third, ready_seconds=0, timing=LASTING_LEADER)
        assert_excluded(cluster, third)
        assert not returned._exclusions.rollback_detector.evidence.forked, "the digests of the log have noticed it"
        assert cluster.nodes[leader].config.get("a/lost", None) is None

    # The lost change can still be recovered from that node.
    recover(cluster.path(third), confirm="test")
    with Node.open(cluster.path(third)) as node:
        assert node.config.get("a/lost") == 1


def test_startup_fails_if_receipts_json_is_corrupt(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        cluster.stop(0)
        (cluster.path(0) / "receipts.json").write_text('{"receipts": 1}')
        with pytest.raises(StorageFailed, match=r"receipts\.json is damaged"):
            cluster.start(0)
