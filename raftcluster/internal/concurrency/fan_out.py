"""Queries several members concurrently, and collects the answers that arrive before a deadline.

Each query runs on its own thread, because name lookups and connection attempts cannot always be interrupted. A late
query keeps running, and its answer is dropped. A query that raises an error is logged and yields no answer.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import Final

from raftcluster.internal.concurrency.threads import has_result, log_error, run_on_thread

_STOP_SECONDS: Final = 1.0
"""Polling interval at which a wait for answers checks whether it should stop."""


def ask_all[Member, Answer](
    thread_name: str, ask: Callable[[Member], Answer], members: Iterable[Member], seconds: float
) -> dict[Member, Answer]:
    """Call `ask` for each member, and return the answers that arrive within `seconds`."""
    return dict(answers_within(start_questions(thread_name, ask, members), seconds))


def start_questions[Member, Answer](
    thread_name: str, ask: Callable[[Member], Answer], members: Iterable[Member]
) -> dict[Member, Future[Answer]]:
    """Start `ask` for each member, without waiting. Raises `RuntimeError` if a thread cannot be started."""
    questions: dict[Member, Future[Answer]] = {}
    for member in members:
        questions[member] = run_on_thread(thread_name, ask, member)
        questions[member].add_done_callback(log_error)
    return questions


def answers_within[Member, Answer](
    questions: Mapping[Member, Future[Answer]], seconds: float, is_stopped: Callable[[], bool] = lambda: False
) -> Iterator[tuple[Member, Answer]]:
    """Yield (member, answer) pairs as the answers arrive, for at most `seconds`, which may be infinite.

    The wait ends early once `is_stopped` returns True.
    """
    end = time.monotonic() + seconds
    awaited = {question: member for member, question in questions.items()}
    while awaited and not is_stopped():
        left = max(0.0, end - time.monotonic())
        finished = wait(awaited, min(left, _STOP_SECONDS), FIRST_COMPLETED).done
        if finished:
            question = finished.pop()
            member = awaited.pop(question)
            if has_result(question):
                yield member, question.result()
        elif left <= _STOP_SECONDS:
            return
