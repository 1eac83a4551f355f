"""Logging of the verdicts of an asyncio check whose task is canceled, and therefore cannot log them itself."""

from collections.abc import Callable
from typing import Any

from raftcluster.internal.reporting.loggers import get_queued_logger

logger = get_queued_logger("raftcluster.greylist")


class AwaitedAnswer:
    """Passes an answer to its task, and logs the answer if the task has abandoned it. Thread-safe.

    The answer may arrive before or after the cancellation, and even after the event loop has ended.
    """

    __slots__ = ("_answers", "_deliver", "_log")

    def __init__(self, deliver: Callable[..., None]) -> None:
        self._deliver = deliver
        self._answers: list[tuple[Any, ...]] = []
        self._log: Callable[..., object] | None = None

    def put(self, *answer: Any) -> None:
        """Deliver the answer."""
        self._answers.append(answer)
        self._deliver(*answer)
        if self._log is not None:
            self._log_once(self._log)

    def abandon(self, log: Callable[..., object]) -> None:
        """Have `log` called with the answer, now or when it arrives."""
        self._log = log
        self._log_once(log)

    def _log_once(self, log: Callable[..., object]) -> None:
        try:
            answer = self._answers.pop()
        except IndexError:  # It has not arrived, or the other thread has taken it.
            return
        try:
            log(*answer)
        except Exception:  # No caller is left to raise it to, and it must not stop the node's thread.
            logger.exception("a canceled check could not be logged")
