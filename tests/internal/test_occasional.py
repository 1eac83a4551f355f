"""Occasional work has a thread only while a step is due, and misses no step because of that."""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from raftcluster.internal.concurrency import supervision
from raftcluster.internal.concurrency.background import UNTIL_WOKEN
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.concurrency.supervision import Supervision
from tests.support.helpers import NEVER_SECONDS, PATIENCE_SECONDS, eventually


class Work(Occasional):
    def __init__(self, name: str, step: Callable[[], float | None], **options: Any) -> None:
        super().__init__(name, **options)
        self._function = step
        self.threads: list[threading.Thread] = []
        """The thread of each step so far."""

    def _step(self) -> float | None:
        self.threads.append(threading.current_thread())
        return self._function()


type Start = Callable[..., Work]


@pytest.fixture
def start() -> Iterator[Start]:
    """Start work of one node. Closing all of it must leave no thread."""
    before = set(threading.enumerate())
    with Supervision().adopting(), ExitStack() as running:

        def start(step: Callable[[], float | None] = lambda: UNTIL_WOKEN, **options: Any) -> Work:
            work = Work("work", step, **options)
            work.start()
            running.callback(work.close)
            return work

        yield start
    assert set(threading.enumerate()) <= before


def test_waiting_work_shares_one_thread(start: Start) -> None:
    before = set(threading.enumerate())
    waiting = [start(first_pause=pause) for pause in (NEVER_SECONDS, UNTIL_WOKEN)]
    finished = [start(lambda pause=pause: pause) for pause in (NEVER_SECONDS, UNTIL_WOKEN, None)]
    eventually(lambda: all(each.threads for each in finished))
    eventually(lambda: [each.name for each in set(threading.enumerate()) - before] == ["raftcluster-starter"])
    assert [len(each.threads) for each in waiting + finished] == [0, 0, 1, 1, 1]


def test_no_wakeup_is_lost_while_the_thread_exits(start: Start) -> None:
    steps = threading.Semaphore(0)

    def step() -> float:
        steps.release()
        return UNTIL_WOKEN

    work = start(step, first_pause=UNTIL_WOKEN)
    for _ in range(100):
        work.wake()
        assert steps.acquire(timeout=PATIENCE_SECONDS)


def test_hung_step_delays_no_other_work(start: Start) -> None:
    release = threading.Event()
    hung = start(lambda: release.wait() and UNTIL_WOKEN)
    try:
        eventually(lambda: hung.threads)
        hung.wake()
        periodic = start(lambda: 0.001)
        eventually(lambda: len(periodic.threads) > 3)
        assert len(hung.threads) == 1
    finally:
        release.set()
    eventually(lambda: len(hung.threads) == 2)


def test_lingering_thread_runs_a_burst_of_steps(start: Start) -> None:
    work = start(linger_seconds=NEVER_SECONDS)
    for count in (1, 2, 3):
        eventually(lambda count=count: len(work.threads) >= count)
        work.wake()
    assert len(set(work.threads)) == 1


def test_refused_thread_raises_an_alarm_and_the_step_is_made_up_for(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(supervision, "FIRST_RETRY_SECONDS", 0.01)
    monkeypatch.setattr(supervision, "STEADY_SECONDS", 0.0)
    alarms = Supervision.current().alarms
    work = start(first_pause=UNTIL_WOKEN)
    with monkeypatch.context() as patches:
        patches.setattr(threading.Thread, "start", refuse)
        work.wake()
        eventually(lambda: "raftcluster-work has failed with RuntimeError" in alarms().get("background", ""))
    eventually(lambda: work.threads and not alarms())
