"""Setup and upgrade wait for a member only while it makes progress. Each poll advances the clock by ten seconds."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from raftcluster.errors import PushFailed
from raftcluster.hosts.installation import catch_up_deadline, enrolment, upgrade
from raftcluster.hosts.installation.rollout import Work

HOUR = 3_600
Course = Callable[[int], tuple[int, int]]
"""Returns the bytes that mx2 has copied after so many seconds, and the entries by which it trails."""
ADVANCING: dict[str, Course] = {
    "a copy": lambda now: (now, 5_000 + now),
    "the log": lambda now: (0, 9_000 - now),
    "a copy, then the log": lambda now: (now, 5_000 + now) if now < HOUR / 2 else (0, 5_000 + HOUR - now),
}
STALLED: dict[str, Course] = {
    "a copy that hangs": lambda now: (7, 5_000),
    "a lag that grows": lambda now: (0, 5_000 + now),
    "a lag that wavers": lambda now: (0, 5_000 + now % 20),
}


class Leader:
    """The statuses of mx1, whose partner mx2 follows a course and votes after an hour."""

    def __init__(self, course: Course, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0
        self.said: list[str] = []
        self._course = course
        self._rollout: Any = SimpleNamespace(say=lambda name, text: self.said.append(name))
        target: Any = SimpleNamespace(name="an-alias-of-mx2", command=self._status)
        self._works = [Work(target, status={"name": "mx2"})]
        monkeypatch.setattr(catch_up_deadline, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(enrolment, "PAUSE_SECONDS", 0)
        monkeypatch.setattr(upgrade, "PAUSE_SECONDS", 0)

    def _status(self, command: str) -> dict[str, Any]:
        self.now += 10
        copied, lag = self._course(self.now) if self.now < HOUR else (0, 0)
        row = {"name": "mx2", "linked": True, "generation": 2, "role": "learner" if lag else "voter", "trails_by": lag}
        copies = [{"member": "mx2", "step": "sending", "bytes": copied}] if copied else []
        return {"name": "mx1", "role": "leader", "members": [row], "copies": copies, "failure": None, "storage": "ok"}

    def set_up(self) -> bool:
        (row,) = enrolment.wait_for_voters(self._rollout, self._status, self._works)
        return row["role"] == "voter"

    def upgrade(self) -> bool:
        try:
            upgrade._wait_until_ready(self._rollout, self._works)
        except PushFailed:
            return False
        return True


pytestmark = pytest.mark.parametrize("wait", [Leader.set_up, Leader.upgrade])


@pytest.mark.parametrize("course", ADVANCING)
def test_rollout_keeps_waiting_while_a_member_makes_progress(
    wait: Callable[[Leader], bool], course: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = Leader(ADVANCING[course], monkeypatch)
    assert wait(leader)
    assert set(leader.said) == {"mx2"}


@pytest.mark.parametrize("course", STALLED)
def test_rollout_stops_waiting_when_a_member_stalls(
    wait: Callable[[Leader], bool], course: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = Leader(STALLED[course], monkeypatch)
    assert not wait(leader)
    assert leader.now < 150
