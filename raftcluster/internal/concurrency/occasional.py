"""Background work that is idle nearly all the time, and therefore has a thread only while a step is due.

One thread per node, the *starter*, waits on behalf of all such work. It never runs a step itself, so a step that hangs
in the disk or in DNS delays no other. Nor does `wake` start a thread, because the tick thread calls it.
"""

import threading
import time

from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from raftcluster.internal.concurrency.supervision import Supervision


class Occasional(Background):
    """A `Background` whose thread exits during its pauses. It calls neither `_pause` nor `_finish`.

    While the OS refuses a thread, the step is postponed and the alarm `background` is raised. So use a plain
    `Background` for work that a check or a commit waits for.
    """

    def __init__(
        self,
        name: str,
        *,
        first_pause: float = 0.0,
        linger_seconds: float = 0.0,
        postpone_seconds: float | None = None,
        close_seconds: float | None = None,
    ) -> None:
        """Prepare the work. See `Background` for the other arguments.

        `linger_seconds` is how long the thread waits for the next step before it exits. Set it if steps come in bursts.
        """
        super().__init__(name, first_pause=first_pause, postpone_seconds=postpone_seconds, close_seconds=close_seconds)
        self._linger_seconds = linger_seconds
        supervision = Supervision.current()
        supervision.starter = supervision.starter or Starter()
        self._starter: Starter = supervision.starter
        # The monotonic time of the next step. None before `start`, and while a thread is responsible for that step.
        self._due_at: float | None = None

    def start(self) -> None:
        """Schedule the first step, unless the work was already started or closed."""
        with self._thread_lock:
            is_new = self._due_at is None and self._thread is None
            if is_new and self._is_needed and not self._closed.is_set():
                self._starter.add(self)
                self._release_thread(self._first_pause)

    def wake(self) -> None:
        # The flag is set first. A thread that is just exiting then makes the starter see it.
        super().wake()
        if self._due_at is not None:
            self._starter.wake()

    def close(self) -> None:
        super().close()
        self._starter.remove(self)
        self._supervised.note_working()  # A part may be closed while its node keeps running.

    def start_if_due(self) -> float:
        """Start a thread if a step is due, and return the seconds until one is. Only the starter calls this."""
        with self._thread_lock:
            if self._due_at is None or self._closed.is_set():
                return UNTIL_WOKEN
            if (left := self._due_at - time.monotonic()) > 0 and not self._wake.is_set():
                return left
            if self._thread is not None:
                self._thread.join()  # It is already exiting, and `close` waits only for the latest thread.
            self._due_at = None
            thread = self._supervised.new_thread(self._run)
            try:
                thread.start()
            except RuntimeError as error:
                self._wake.clear()
                self._release_thread(self._supervised.note_defect(error))
            else:
                self._thread = thread
            return UNTIL_WOKEN

    def _release_thread(self, pause: float) -> None:
        """Leave it to the starter to wait for the next step."""
        self._due_at = time.monotonic() + pause
        self._starter.wake()

    def _run(self) -> None:
        pause: float | None = 0.0
        while pause is not None and not self._closed.is_set():
            pause = self._attempt_step(0.0)
            if pause and not self._wake.wait(min(pause, self._linger_seconds)) and pause > self._linger_seconds:
                self._release_thread(pause - self._linger_seconds)
                return


class Starter:
    """Starts the threads of one node's `Occasional` work. Its own thread runs while any of that is open."""

    def __init__(self) -> None:
        self._parts: set[Occasional] = set()
        self._waiter: _Waiter | None = None
        self._supervision = Supervision.current()
        self._lock = threading.Lock()

    def add(self, part: Occasional) -> None:
        """Wait on behalf of `part`. Raises `RuntimeError` if the OS cannot start a thread."""
        with self._lock:
            if self._waiter is None:
                with self._supervision.adopting():
                    waiter = _Waiter(self._parts)
                waiter.start()
                self._waiter = waiter
            self._parts.add(part)

    def remove(self, part: Occasional) -> None:
        """Stop waiting on behalf of `part`. Idempotent."""
        with self._lock:
            self._parts.discard(part)
            if self._parts or self._waiter is None:
                return
            waiter, self._waiter = self._waiter, None
        waiter.close()

    def wake(self) -> None:
        """Look again at which steps are due. Never blocks."""
        if (waiter := self._waiter) is not None:
            waiter.wake()


class _Waiter(Background):
    """The thread of a `Starter`."""

    def __init__(self, parts: set[Occasional]) -> None:
        super().__init__("starter")
        self._parts = parts

    def _step(self) -> float:
        return min((part.start_if_due() for part in self._parts.copy()), default=UNTIL_WOKEN)
