"""A short form of `--kills 200`, in which the leader is killed while checks are counted.

The run must also detect a cluster that forgets its results.
"""

import pytest

from raftcluster.consensus.operations import Ring
from tests.simulation.counting import CountingRun


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_each_event_is_counted_once_despite_leader_crashes(seed: int) -> None:
    found = CountingRun(10, seed).run()
    assert (found.kills, found.wrong) == (10, [])
    assert found.counted == found.events > 100
    assert found.asked > found.events


def test_simulation_detects_wrong_counts_when_deduplication_is_disabled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Ring, "get", lambda self, request_id: None)
    counting = CountingRun(3, 1)
    try:
        detected = counting.run().wrong
    except AssertionError:  # The simulation's own checker may detect it first.
        detected = counting.simulation.checker.violations
    assert detected
