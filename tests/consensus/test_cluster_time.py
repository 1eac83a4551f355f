"""Cluster time across changes of the leader: appends and stamps show the same time."""

import pytest

from raftcluster.consensus.cluster_time import CORRECTION_MS, ClusterTime
from raftcluster.internal import limits

VOTERS = ("n1", "n2", "n3")
HOUR_MS = 3_600_000.0


class Host:
    """A node's two clocks, in milliseconds: boot time is true time here, the wall clock is off by `wall_error`."""

    def __init__(self, true_time: list[float], wall_error: float = 0.0) -> None:
        self.clock = ClusterTime(lambda: true_time[0], lambda: true_time[0] + wall_error)


def slewing_leader(true_time: list[float], wall_error: float) -> Host:
    """Return n1 as the leader of term 2, correcting the time at the greatest rate.

    It does so because two of the three wall clocks differ from the cluster time by `wall_error`.
    """
    n1 = Host(true_time, wall_error)
    n1.clock.follow(1, true_time[0])
    n1.clock.note_clocks("n2", 2, true_time[0] + wall_error, None)
    assert n1.clock.stamp(2, 0.0, VOTERS, "n1") == true_time[0]
    return n1


@pytest.mark.parametrize("wall_error", [-60_000.0, 60_000.0])
@pytest.mark.parametrize("away", [50.0, 3_800.0, HOUR_MS])
def test_cluster_time_is_continuous_when_a_leader_is_reelected(wall_error: float, away: float) -> None:
    true_time = [1e6]
    n1 = slewing_leader(true_time, wall_error)
    true_time[0] += away
    announced = n1.clock.now()
    assert announced is not None
    assert n1.clock.stamp(3, 0.0, VOTERS, "n1") == announced
    assert abs(announced - true_time[0]) <= limits.CLOCK_SLEW * min(away, CORRECTION_MS) + 1e-6


def test_leader_does_not_overcorrect_its_clock_after_a_long_pause() -> None:
    """A leader's process was suspended for an hour and continues in the same term."""
    true_time = [1e6]
    n1 = slewing_leader(true_time, 2_500.0)  # closed in 50 s at 5 %, but no rate is good for longer than CORRECTION_MS
    true_time[0] += HOUR_MS
    time = n1.clock.stamp(2, 0.0, VOTERS, "n1")
    assert time is not None
    assert time - true_time[0] == pytest.approx(limits.CLOCK_SLEW * CORRECTION_MS)


def test_cluster_time_drift_is_bounded_after_a_leader_change() -> None:
    """n3 leads at a slow rate, there is no leader for 3.8 s, and n3 leads again.

    n1 leads next. It has received only the append that n3 sent before its first stamp, and that 0.33 s late.
    """
    true_time = [1e6]
    n3, n1 = slewing_leader(true_time, -60_000.0), Host(true_time)
    true_time[0] += 3_800.0
    sent, sent_at = n3.clock.now(), true_time[0]
    true_time[0] += 120.0
    stamp, stamped_at = n3.clock.stamp(3, 0.0, VOTERS, "n3"), true_time[0]
    true_time[0] += 212.0
    delay = true_time[0] - sent_at
    assert sent is not None
    assert stamp is not None
    n1.clock.follow(3, sent)
    true_time[0] += 995.0
    after = n1.clock.stamp(4, stamp, VOTERS, "n1")
    assert after is not None
    gone = true_time[0] - stamped_at
    assert gone - (after - stamp) <= delay + limits.CLOCK_SLEW * gone


def test_former_leader_stops_slewing_its_clock() -> None:
    true_time = [1e6]
    n1 = slewing_leader(true_time, -60_000.0)
    n1.clock.follow(3, true_time[0])
    true_time[0] += 1_000.0
    assert n1.clock.now() == true_time[0]
