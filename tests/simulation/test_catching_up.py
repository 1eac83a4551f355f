"""The log is retained for a lagging member, within limits, and is sent no faster than it is acknowledged."""

from dataclasses import replace

import pytest

from raftcluster.consensus.retention import ENTRY_OVERHEAD_BYTES, Retention
from raftcluster.internal import limits
from tests.simulation.scripted_cluster import GuardedCluster
from tests.simulation.simulation import simulate

TWO = ["n1", "n2"]
THREE = [*TWO, "n3"]


def commit(cluster, count, members=TWO):
    for _ in range(count):
        cluster.propose("n1")
        cluster.run_rounds(members, rounds=2)
        for member in members:
            cluster.compact(member)


def without_n3(**bounds):
    """Return a cluster that n1 leads, and in which n3 has missed 30 entries."""
    cluster = GuardedCluster(THREE, keep_entries=2)
    for node in cluster.nodes.values():
        node.bounds = replace(node.bounds, **bounds)
        node.retention.set_members(THREE)
    cluster.elect("n1", ["n2"])
    commit(cluster, 20, THREE)
    assert all(len(node.journal) < 10 for node in cluster.nodes.values())
    for member in TWO:
        cluster.disconnect(member, "n3")
    commit(cluster, 30)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize(("leader", "voter"), [TWO, TWO[::-1]])
def test_reconnected_member_catches_up_without_a_snapshot(leader, voter):
    cluster = without_n3()
    cluster.nodes["n1"].leadership.transfer(leader)
    cluster.run_rounds(TWO)
    assert cluster.is_leader(leader)

    # n3 returns to the old or the new leader, and must not need a snapshot.
    cluster.connect(leader, "n3")
    cluster.run_rounds(THREE)
    assert cluster.fetches == []
    assert cluster.history("n3") == cluster.history(voter)


def test_log_retention_is_limited_by_size_and_time():
    cluster = without_n3(hold_bytes=4_000)
    leader = cluster.nodes["n1"]
    assert 3_500 < leader.journal.bytes + ENTRY_OVERHEAD_BYTES * len(leader.journal) <= 4_000

    # The retained entries no longer reach back to n3's log, so they are dropped after the timeout.
    cluster.clock.now += limits.LOG_HOLD_SECONDS
    leader.retention.cut(leader.bounds)
    assert len(leader.journal) < 10
    assert leader.retention.outrun_members() == []


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["removed", "long gone", "this node is an observer"])
def test_log_is_compacted_once_its_entries_are_no_longer_needed(cause):
    cluster = without_n3()
    node = cluster.nodes["n2"]
    assert len(node.journal) > 30

    # Take away n2's reason to retain the entries that n3 lacks.
    if cause == "removed":
        node.retention.set_members(TWO)
    elif cause == "long gone":
        cluster.clock.now += limits.LOG_ABSENT_SECONDS
    else:
        node.journal.rebase(node.journal.base_index, ["n1", "n3"])
        node.engine.set_observers(["n2"])
    node.retention.cut(node.bounds)
    assert len(node.journal) < 10


@pytest.mark.slow
def test_leader_sends_no_entries_to_a_member_during_its_snapshot_transfer():
    cluster = without_n3(absent_seconds=0)

    # n3 returns, and starts to fetch a snapshot.
    cluster.connect("n1", "n3")
    cluster.run_rounds(THREE)
    assert cluster.fetches.pop() == ("n3", "n1")
    copy = cluster.nodes["n1"].store.snapshot()

    # The leader keeps committing and compacting during the transfer, and sends n3 no entries.
    for _ in range(20):
        commit(cluster, 1)
        for message in cluster.take_queued("n1", "n3"):
            assert not message.get("entries")
            cluster.deliver("n1", "n3", message)
        cluster.deliver_queued("n3", "n1")

    # After the install, n3 gets the rest from the log.
    cluster.nodes["n3"].store.install(copy.index, copy.anchor, copy.chunks, cluster.nodes["n3"].on_snapshot_done)
    cluster.run_callbacks("n3")
    cluster.run_rounds(THREE)
    assert cluster.fetches == []
    assert cluster.history("n3") == cluster.history("n1")


def test_leader_limits_in_flight_entries_during_catch_up(monkeypatch):
    monkeypatch.setattr(limits, "APPEND_ENTRIES", 2)
    monkeypatch.setattr(limits, "CATCH_UP_ENTRIES", 8)
    cluster = without_n3()

    # Without acks, the leader stops after one window of entries.
    cluster.connect("n1", "n3")
    for _ in range(3):
        cluster.heartbeat("n1")
    assert sum(len(message.get("entries", ())) for message in cluster.take_queued("n1", "n3")) == 8

    # With acks, n3 catches up.
    cluster.run_rounds(THREE, rounds=12)  # The messages that were taken are lost.
    assert cluster.history("n3") == cluster.history("n1")


def test_catch_up_applies_a_limited_number_of_bytes_per_step(monkeypatch):
    cluster = without_n3()
    monkeypatch.setattr(limits, "CATCH_UP_STEP_BYTES", 300)
    returning = cluster.nodes["n3"]

    # n3 receives all that it has missed.
    cluster.connect("n1", "n3")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n3")

    # One tick applies only a part of it.
    before = returning.engine.applied
    cluster.tick("n3")
    assert before < returning.engine.applied < returning.engine.commit_index

    # The rest follows without a sleep between the ticks.
    while returning.pause() == 0:
        cluster.tick("n3")
    assert cluster.history("n3") == cluster.history("n1")


def test_each_catch_up_step_has_a_time_limit():
    cluster = without_n3()
    returning = cluster.nodes["n3"]

    # n3 receives all that it has missed.
    cluster.connect("n1", "n3")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n3")

    # Each entry takes 60 % of the step's time limit, so the step ends after two.
    now = returning.ports.now
    apply = returning.applier.apply
    waits = []
    returning.ports = replace(returning.ports, now=lambda: now() + sum(waits))
    returning.applier.apply = lambda entry: waits.append(0.6 * limits.CATCH_UP_STEP_SECONDS) or apply(entry)
    returning.step()
    assert len(waits) == 2

    # The rest follows without a sleep between the ticks.
    while returning.pause() == 0:
        cluster.tick("n3")
    assert cluster.history("n3") == cluster.history("n1")


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["static", "snapshot", "adversarial", "membership_snapshot", "full_disk"])
def test_invariants_hold_with_a_tiny_replication_window(profile, monkeypatch):
    monkeypatch.setattr(limits, "APPEND_ENTRIES", 2)
    monkeypatch.setattr(limits, "CATCH_UP_ENTRIES", 4)
    assert simulate(profile, 1).violations == []


@pytest.mark.slow
def test_simulation_fails_when_log_retention_is_disabled(monkeypatch):
    monkeypatch.setattr(Retention, "set_members", lambda retention, members: None)
    assert "of steady load" in simulate("slow_copy", 0).violations[0]
