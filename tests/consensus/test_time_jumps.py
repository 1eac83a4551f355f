"""One wrong clock never moves cluster time far ahead, and two correct clocks let it catch up after any downtime."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.consensus.cluster_time import ClusterTime

DAY = 86_400_000.0
STOPPED_AT = 20_000 * DAY
ERRORS = st.sampled_from([-20_000, -40, -4, 0, 4, 40, 365])
ABSENCES = st.sampled_from([0, 1, 4, 40, 1_500])


class RestartedCluster:
    """A cluster whose hosts have all restarted. Host 0 leads, and the hosts after the voters do not vote."""

    def __init__(self, voters: int, days_off: int) -> None:
        self.voters = [str(number) for number in range(voters)]
        self.true = STOPPED_AT + days_off * DAY
        self.last = STOPPED_AT
        self.errors: dict[int, int] = {}
        """The days by which the clocks are wrong."""
        self.restart()

    def restart(self) -> None:
        self.clock = ClusterTime(lambda: self.true, lambda: self.wall(0))

    def wall(self, host: int) -> float:
        return self.true + self.errors.get(host, 0) * DAY

    def stamp(self, running: int) -> float:
        """Let ten seconds pass with so many hosts running, and return the last stamp."""
        self.true += 10_000
        for host in range(1, running):
            self.clock.note_clocks(str(host), 1, self.wall(host), None)
        self.last = self.clock.stamp(1, self.last, self.voters, "0") or self.last
        return self.last


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(
    voters=st.integers(1, 3),
    days_off=ABSENCES,
    wrong_host=st.integers(0, 2),
    steps=st.lists(st.tuples(ERRORS, st.integers(1, 4), st.booleans()), min_size=1, max_size=6),
)
def test_single_wrong_clock_cannot_move_cluster_time_far_ahead(
    voters: int, days_off: int, wrong_host: int, steps: list[tuple[int, int, bool]]
) -> None:
    cluster = RestartedCluster(voters, days_off)
    for error, running, restarts in steps:
        cluster.errors[wrong_host] = error
        if restarts:
            cluster.restart()
        before = cluster.last
        assert before <= cluster.stamp(running) <= cluster.true + 5_000


@given(days_off=ABSENCES, error=st.sampled_from([0, 4, 365]), is_set_right=st.booleans())
def test_cluster_time_catches_up_after_a_full_shutdown(days_off: int, error: int, is_set_right: bool) -> None:
    cluster = RestartedCluster(1, days_off)
    cluster.errors[0] = error
    first = cluster.stamp(running=1)
    assert cluster.stamp(running=1) == first + 10_000, "waits have their length meanwhile"
    if is_set_right:
        cluster.errors.clear()
    assert cluster.stamp(running=2) == cluster.true


def test_running_cluster_ignores_a_jump_of_all_wall_clocks() -> None:
    cluster = RestartedCluster(2, days_off=40)
    cluster.stamp(running=2)
    cluster.errors = {0: 40, 1: 40}
    assert cluster.stamp(running=2) == cluster.true
