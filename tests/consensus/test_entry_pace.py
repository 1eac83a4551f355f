"""A busy leader gathers operations for its next entry, and no other leader makes a caller wait."""

import math

import pytest

from raftcluster.consensus import entry_pace
from raftcluster.consensus.entry_pace import (
    GATHER_BYTES,
    GATHER_SECONDS,
    LOADED_GATHER_SHARE,
    SLOW_ENTRY_SECONDS,
    EntryPace,
)
from raftcluster.consensus.ports import Bounds
from tests.consensus.delayed_network import STEP_SECONDS, DelayedNetwork

CALLERS = 24


def with_delay(steps: int) -> DelayedNetwork:
    """Return a cluster whose followers answer after this many steps, and whose entries have the usual bounds."""
    network = DelayedNetwork()
    network.leader.bounds = Bounds()
    network.delays = dict.fromkeys(network.delays, steps)
    return network


def keep_busy(network: DelayedNetwork, steps: int) -> float:
    """Let callers at all nodes ask again as soon as they have an answer. Return the operations per entry."""
    cluster = network.cluster
    first_index = network.leader.journal.last_index
    first_count = len(cluster.acknowledged)
    waiting: dict[int, int] = {}
    for step in range(steps):
        for caller in range(min(step, CALLERS)):
            if caller not in waiting or waiting[caller] in cluster.acknowledged:
                waiting[caller] = cluster.propose(network.ids[caller % len(network.ids)])
        network.step()
    return (len(cluster.acknowledged) - first_count) / (network.leader.journal.last_index - first_index)


def make_busy(network: DelayedNetwork) -> None:
    """Make many calls at once, several times. The last of them have just been answered when this returns."""
    for _ in range(16):
        numbers = [network.cluster.propose("n1") for _ in range(CALLERS)]
        for _ in range(1000):
            if numbers[-1] in network.cluster.acknowledged:
                break
            network.step()
    assert all(network.cluster.acknowledged.values())


def steps_until_appended(network: DelayedNetwork, operations: int = 1, padding: str = "") -> int:
    last_index = network.leader.journal.last_index
    for _ in range(operations):
        network.cluster.propose("n1", padding)
    for steps in range(1, 100):
        network.step()
        if network.leader.journal.last_index > last_index:
            return steps
    raise AssertionError("the leader appends nothing")


@pytest.mark.slow
def test_busy_leader_batches_more_operations_per_log_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    gathered = keep_busy(with_delay(12), 800)
    monkeypatch.setattr(entry_pace, "BUSY_OPERATIONS", math.inf)
    assert gathered > 1.3 * keep_busy(with_delay(12), 800)


def test_batching_delay_is_skipped_for_a_single_caller() -> None:
    network = with_delay(12)
    network.call(50)
    assert steps_until_appended(network) == 1


def test_busy_leader_appends_after_a_short_batching_delay() -> None:
    network = with_delay(40)
    make_busy(network)
    last_index = network.leader.journal.last_index
    network.cluster.propose("n1")
    network.step()
    assert network.leader.journal.last_index == last_index
    assert 0 < network.leader.pause() < GATHER_SECONDS
    network.wait(GATHER_SECONDS)
    assert network.leader.journal.last_index == last_index + 1


def test_batching_delay_ends_when_the_callers_are_back() -> None:
    network = with_delay(40)
    make_busy(network)
    assert steps_until_appended(network, CALLERS) == 1
    network = with_delay(40)
    make_busy(network)
    assert steps_until_appended(network, CALLERS // 2) > 1


def busy_pace(latency: float, apply_seconds: float, size: int = 1000, queued_bytes: int = 0) -> EntryPace:
    """Return the pace of a busy leader whose entries take `latency` seconds. It has applied the last one at time 0."""
    pace = EntryPace(lambda: 0.0)
    for index in range(1, 200):
        pace.on_appended(index, CALLERS, -latency, round_trip=0.0)
        assert not pace.is_due(math.nextafter(math.inf, 0), 10 * GATHER_BYTES), "the entry is still in flight"
        pace.on_applied(index, size, -apply_seconds, queued_bytes)
    return pace


def test_batching_delay_grows_with_the_time_for_applying_up_to_its_limits() -> None:
    assert busy_pace(0.008, apply_seconds=0.0001).due_at == GATHER_SECONDS
    assert GATHER_SECONDS < busy_pace(0.008, apply_seconds=0.0005).due_at < busy_pace(0.008, apply_seconds=0.001).due_at
    assert busy_pace(0.004, apply_seconds=0.003).due_at == pytest.approx(LOADED_GATHER_SHARE * 0.004)
    assert busy_pace(0.018, apply_seconds=0.010).due_at == SLOW_ENTRY_SECONDS


def count_longer_waits(pace: EntryPace, clock: list[float], *, callers_return: bool) -> int:
    """Run 1,000 entries on a loaded leader, and return after how many it was ready to wait longer than usual."""
    count = 0
    for index in range(1000):
        pace.on_appended(index, CALLERS, clock[0], round_trip=0.0)
        clock[0] += 0.008
        pace.on_applied(index, 1000, clock[0] - 0.001, 0)
        count += pace.due_at - clock[0] > 2 * GATHER_SECONDS
        clock[0] = min(pace.due_at, clock[0] + 2 * GATHER_SECONDS) if callers_return else pace.due_at
    return count


def test_leader_waits_longer_only_while_the_callers_come_back() -> None:
    clock = [0.0]
    pace = EntryPace(lambda: clock[0])
    assert count_longer_waits(pace, clock, callers_return=True) > 950
    assert count_longer_waits(pace, clock, callers_return=False) < 100
    assert count_longer_waits(pace, clock, callers_return=True) > 900


def test_operations_that_missed_an_entry_do_not_count_as_returned_callers() -> None:
    pace = busy_pace(0.008, apply_seconds=0.001, size=1000, queued_bytes=3000)
    assert not pace.is_due(0.0, 3500)
    assert pace.is_due(0.0, 4000)


def test_batching_delay_ends_when_the_queue_is_large() -> None:
    assert busy_pace(0.008, apply_seconds=0.001, size=4 * GATHER_BYTES).is_due(0.0, GATHER_BYTES)


def test_batching_delay_is_skipped_after_an_idle_period() -> None:
    network = with_delay(40)
    make_busy(network)
    network.wait(GATHER_SECONDS)
    assert steps_until_appended(network) == 1


def test_full_batch_is_appended_without_delay() -> None:
    network = with_delay(40)
    make_busy(network)
    assert steps_until_appended(network, 4, "x" * (network.leader.bounds.entry_bytes // 4)) == 1


@pytest.mark.slow
def test_batching_delay_is_skipped_when_commits_are_slow() -> None:
    network = with_delay(round(2 * SLOW_ENTRY_SECONDS / STEP_SECONDS))
    make_busy(network)
    assert steps_until_appended(network) == 1


def test_leader_does_not_busy_wait_when_it_cannot_commit() -> None:
    network = with_delay(12)
    make_busy(network)
    network.delays = dict.fromkeys(network.delays, 10**9)
    steps_until_appended(network, CALLERS)
    network.cluster.propose("n1")
    pauses = []
    for _ in range(20):
        network.step()
        pauses.append(network.leader.pause())
    assert max(pauses) > GATHER_SECONDS
