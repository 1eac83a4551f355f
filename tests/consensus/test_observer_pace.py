"""A leader serves observers apart from the voters, and at once only where a caller waits."""

from __future__ import annotations

import pytest

from raftcluster.consensus.observer_pace import OBSERVER_ENTRIES, OBSERVER_SECONDS, QUIET_SECONDS, ObserverPace
from raftcluster.consensus.operations import Operation
from tests.simulation.lab import GuardedLab

VOTERS = ["n1", "n2", "n3"]
OBSERVERS = ["o1", "o2"]
ALL = [*VOTERS, *OBSERVERS]


@pytest.fixture
def lab() -> GuardedLab:
    """Return a cluster whose leader n1 has just served its observers."""
    lab = GuardedLab(ALL, boot=VOTERS)
    lab.elect("n1", ["n2"])
    lab.flow(ALL, rounds=8)
    assert lagging(lab) == []
    lab.nodes["n1"].engine.set_observers(OBSERVERS)
    lab.clock.reading_seconds = 0.0
    exchange(lab)
    return lab


def exchange(lab: GuardedLab) -> None:
    lab.flow(ALL, rounds=5, seconds=0.0)


def commit(lab: GuardedLab, node: str) -> None:
    """Have one command of a caller at `node` answered, while time stands still."""
    answers: list[Exception | None] = []
    index = lab.nodes["n1"].engine.applied
    operation = Operation("history", index.to_bytes(16, "little"), 1, [[index, ""]])
    lab.nodes[node].submit(operation, lambda results, error: answers.append(error))
    exchange(lab)
    assert answers == [None]


def lagging(lab: GuardedLab) -> list[str]:
    return [node for node in OBSERVERS if lab.nodes[node].engine.applied < lab.nodes["n1"].engine.applied]


def test_observers_get_a_commit_a_moment_after_the_voters(lab: GuardedLab) -> None:
    commit(lab, "n1")
    assert lagging(lab) == OBSERVERS
    lab.beat("n1", seconds=1.1 * OBSERVER_SECONDS)
    exchange(lab)
    assert lagging(lab) == []


def test_many_entries_do_not_wait_for_that_moment(lab: GuardedLab) -> None:
    for _ in range(3 * OBSERVER_ENTRIES):
        commit(lab, "n1")
        assert lab.nodes["n1"].engine.applied - lab.nodes["o1"].engine.applied <= OBSERVER_ENTRIES


def test_a_command_at_an_observer_does_not_wait(lab: GuardedLab) -> None:
    commit(lab, "o1")
    assert lagging(lab) == ["o2"]


def test_a_linearizable_read_at_an_observer_does_not_wait(lab: GuardedLab) -> None:
    commit(lab, "n1")
    observer = lab.nodes["o2"]
    seen: list[int] = []
    observer.queries.ask(lambda: seen.append(observer.engine.applied), pytest.fail, within=None)
    exchange(lab)
    assert seen == [lab.nodes["n1"].engine.applied]


def test_a_member_that_still_votes_is_served_as_a_voter(lab: GuardedLab) -> None:
    lab.nodes["n1"].engine.set_observers(["n2", "n3"])
    commit(lab, "n1")
    assert not lab.nodes["n1"].engine.is_observer("n2")


def test_a_round_that_is_due_lets_the_callers_of_a_commit_be_answered_first() -> None:
    pace = ObserverPace()
    assert pace.take_due({"o1"}, 0.0, last_index=1, commit_index=1) == {"o1"}
    assert not pace.take_due({"o1"}, OBSERVER_SECONDS, last_index=2, commit_index=2)
    assert pace.take_due({"o1"}, OBSERVER_SECONDS + 2 * QUIET_SECONDS, last_index=2, commit_index=2) == {"o1"}
