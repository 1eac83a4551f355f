"""A busy leader replicates to a majority first, and defers its appends to the other ("spared") followers.

A follower that is slow, frozen or dead hardly delays a commit.
"""

import pytest

from raftcluster.consensus.follower_pace import CYCLE_ENTRIES, PATIENCE, PAUSE_SECONDS, RACE_ENTRIES, SPARED_ENTRIES
from raftcluster.internal import limits
from tests.consensus.delayed_network import STEP_SECONDS, USUAL_STEPS, DelayedNetwork

FROZEN = 10**9


@pytest.fixture
def network() -> DelayedNetwork:
    return DelayedNetwork()


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_busy_leader_sends_fewer_appends_to_followers_outside_the_quorum(size: int) -> None:
    network = DelayedNetwork(size)
    network.call(4 * RACE_ENTRIES)
    network.appends.clear()
    assert len(set(network.call(60))) == 1
    counts = sorted(network.appends.values(), reverse=True)
    assert counts[: size // 2] == [60] * (size // 2)
    assert all(60 // (SPARED_ENTRIES + 1) <= count <= 12 for count in counts[size // 2 :])


def test_lightly_loaded_leader_sends_each_entry_to_all_followers(network: DelayedNetwork) -> None:
    for _ in range(5 * RACE_ENTRIES):
        network.call(1)
        assert network.behind() == []
        network.wait(2 * PAUSE_SECONDS)


def test_leader_sends_each_entry_to_all_followers_when_commits_are_slow(network: DelayedNetwork) -> None:
    network.delays = {"n2": 30, "n3": 30}
    network.call(3 * RACE_ENTRIES)
    assert network.appends == {"n2": 3 * RACE_ENTRIES, "n3": 3 * RACE_ENTRIES}


def test_throttled_follower_catches_up_after_a_short_delay(network: DelayedNetwork) -> None:
    network.call_until_one_is_spared()
    assert network.leader.pause() <= limits.NOTICE_SECONDS
    network.wait(limits.NOTICE_SECONDS + STEP_SECONDS)
    assert network.cluster.history("n3") == network.cluster.history("n1")


@pytest.mark.slow
def test_appends_to_a_follower_outside_the_quorum_are_rate_limited(network: DelayedNetwork) -> None:
    network.call(8 * RACE_ENTRIES)
    network.appends.clear()
    seconds = sum(network.call(150)) * STEP_SECONDS
    assert network.appends["n3"] <= seconds / limits.NOTICE_SECONDS + 1


@pytest.mark.parametrize("slow", ["n2", "n3"])
def test_leader_replicates_to_the_faster_follower_first(network: DelayedNetwork, slow: str) -> None:
    [usual] = network.call(1)
    network.delays[slow] = USUAL_STEPS + 1
    assert set(network.call(5 * RACE_ENTRIES)) == {usual}


@pytest.mark.parametrize("delay", [4 * USUAL_STEPS, FROZEN])
def test_stalled_follower_delays_at_most_one_commit(network: DelayedNetwork, delay: int) -> None:
    [usual] = network.call(1)
    network.call_until_one_is_spared()
    network.delays["n2"] = delay
    taken = sorted(network.call(5 * RACE_ENTRIES))
    assert taken.pop() <= (PATIENCE + 1) * usual
    assert set(taken) == {usual}


def test_leader_wakes_up_in_time_to_detect_a_slow_commit(network: DelayedNetwork) -> None:
    [usual] = network.call(1)
    network.call_until_one_is_spared()
    network.cluster.propose("n1")
    network.step()
    assert network.leader.pause() <= PATIENCE * usual * STEP_SECONDS


@pytest.mark.slow
def test_commit_latency_recovers_after_one_follower_slows_down(network: DelayedNetwork) -> None:
    [usual] = network.call(1)
    network.call_until_one_is_spared()
    network.delays["n2"] = USUAL_STEPS + 2
    network.call(CYCLE_ENTRIES)
    assert set(network.call(2 * RACE_ENTRIES)) == {usual}


def test_disconnected_follower_does_not_delay_commits(network: DelayedNetwork) -> None:
    [usual] = network.call(1)
    network.call_until_one_is_spared()
    network.cluster.disconnect("n1", "n2")
    assert set(network.call(3 * RACE_ENTRIES)) == {usual}


def test_follower_with_active_clients_receives_each_entry_immediately(network: DelayedNetwork) -> None:
    [usual] = network.call(1, "n3")
    assert set(network.call(60, "n3")) == {usual}
    assert network.appends["n3"] == 61
    assert network.appends["n2"] < 40


def test_prioritizing_a_slow_follower_does_not_throttle_a_fast_one(network: DelayedNetwork) -> None:
    network.delays["n3"] = USUAL_STEPS + 2
    network.cluster.nodes["n1"].engine.expedite("n3", 10**6)
    network.call(40)
    assert network.appends == {"n2": 40, "n3": 40}


def test_linearizable_read_on_a_throttled_follower_is_not_delayed(network: DelayedNetwork) -> None:
    network.call_until_one_is_spared()
    follower = network.cluster.nodes["n3"]
    seen: list[int] = []
    follower.queries.ask(lambda: seen.append(follower.engine.applied), pytest.fail, within=None)
    network.cluster.run_rounds(network.ids, rounds=5, seconds=0.0)
    assert seen == [network.leader.engine.applied]


def test_leadership_transfer_to_a_throttled_follower_is_not_delayed(network: DelayedNetwork) -> None:
    network.call_until_one_is_spared()
    assert network.leader.leadership.transfer("n3")
    network.cluster.run_rounds(network.ids, rounds=8, seconds=1e-6)
    assert network.cluster.is_leader("n3")


def test_throttled_follower_catches_up_after_a_leader_crash(network: DelayedNetwork) -> None:
    network.call_until_one_is_spared()
    cluster = network.cluster
    answered = cluster.history("n1")
    cluster.crash("n1")
    cluster.run_rounds(["n2", "n3"], rounds=40)
    assert cluster.is_leader("n2")
    assert cluster.history("n3") == answered
