"""The loop behind all background work: run a step, pause, and on an unexpected error raise an alarm and retry."""

import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from raftcluster.errors import RaftclusterError, Removed
from raftcluster.internal.concurrency.supervision import SupervisedPart, join_thread
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.waiting.flags import Flag

UNTIL_WOKEN: Final = math.inf
"""The pause that a step returns if there is nothing to do until the next `wake`."""
REMOVED_SECONDS: Final = 1.0
"""The pause after a step has found that its node was removed from the cluster."""

log = get_queued_logger("raftcluster.background")


class Background(ABC):
    """A supervised thread that runs `_step` repeatedly from `start` until `close`. Its methods are thread-safe."""

    def __init__(
        self,
        name: str,
        *,
        is_needed: bool = True,
        first_pause: float = 0.0,
        postpone_seconds: float | None = None,
        close_seconds: float | None = None,
    ) -> None:
        """Prepare the thread.

        Args:
            name: The thread's name without its `raftcluster-` prefix. Log messages and alarms show the full name.
            is_needed: If False, the thread never starts.
            first_pause: Seconds before the first step.
            postpone_seconds: How long to wait before retrying a step that raised `RaftclusterError`, for example
                because there is no quorum or the node is stopping. If None, such an error is treated as a defect, like
                any other exception.
            close_seconds: How long `close` waits for the thread. If None, it waits until the thread exits.
        """
        self._is_needed = is_needed
        self._first_pause = first_pause
        self._postpone_seconds = postpone_seconds
        self._close_seconds = close_seconds
        self._closed = threading.Event()
        self._wake = Flag()
        self._supervised = SupervisedPart(f"raftcluster-{name}")
        self._thread: threading.Thread | None = None
        self._thread_lock = threading.Lock()

    def start(self) -> None:
        """Start the thread, unless it is not needed, or was already started or closed.

        Raises `RuntimeError` if the OS cannot start a thread.
        """
        with self._thread_lock:
            if self._is_needed and self._thread is None and not self._closed.is_set():
                thread = self._supervised.new_thread(self._run)
                thread.start()
                self._thread = thread

    def wake(self) -> None:
        """Cut short the pause between two steps. Never blocks.

        This does not shorten the backoff after an unexpected exception.
        """
        self._wake.set()

    def join(self, seconds: float | None = None) -> None:
        """Wait for the thread to exit, unless called from that thread."""
        with self._thread_lock:
            thread = self._thread
        join_thread(thread, seconds)

    def close(self) -> None:
        """Stop the thread after its current step. Idempotent."""
        self._closed.set()
        self._wake.set()
        self.join(self._close_seconds)

    @abstractmethod
    def _step(self) -> float | None:
        """Do the work that is due. Return the seconds until the next step, or None if the work is finished for good.

        Returning from a step tells the supervisor that the thread is healthy. A step that may run forever must call
        `note_working` itself.
        """

    def _pause(self, seconds: float) -> None:
        """Wait between two steps. Override this to wait for something other than `wake`."""
        self._wake.wait(None if seconds == UNTIL_WOKEN else seconds)

    def _finish(self) -> None:
        """Do any final work before the thread exits."""

    def _run(self) -> None:
        pause: float | None = self._first_pause
        while pause is not None and not self._closed.is_set():
            pause = self._attempt_step(pause)
        self._finish()
        self._supervised.note_working()  # A part may be closed while its node keeps running.

    def _attempt_step(self, pause: float) -> float | None:
        """Run a step after `pause` seconds, and return the next pause, also if the step fails."""
        try:
            if pause > 0:
                self._pause(pause)
            self._wake.clear()
            next_pause = None if self._closed.is_set() else self._step()
            self._supervised.note_working()
        except BaseException as error:  # noqa: BLE001 - A program's callback may even raise `SystemExit`.
            if isinstance(error, RaftclusterError) and self._postpone_seconds is not None:
                log.debug("the thread %s will retry later: %s", self._supervised.name, error)
                return self._postpone_seconds
            if isinstance(error, Removed):  # The node has stopped as planned, and is about to be closed.
                self._closed.wait(REMOVED_SECONDS)
            else:
                self._closed.wait(self._supervised.note_defect(error))
            return 0.0
        return next_pause


class BackgroundTask(Background):
    """A `Background` whose step is a plain function.

    The function returns the seconds until its next call, or None when it is done. It is retried if it raises, so one
    that always returns None runs until its first success.
    """

    def __init__(self, name: str, step: Callable[[], float | None], *, close_seconds: float | None = None) -> None:
        super().__init__(name, close_seconds=close_seconds)
        self._function = step

    @property
    def is_running(self) -> bool:
        """Whether the thread has started and not yet exited."""
        return self._thread is not None and self._thread.is_alive()

    def _step(self) -> float | None:
        return self._function()
