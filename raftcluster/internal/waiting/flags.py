"""Thread signaling primitives that stay consistent if a signal handler raises partway through, as Ctrl-C does."""

import threading
from collections.abc import Callable
from contextlib import suppress


class Flag:
    """A replacement for `threading.Event` that is safe to use on the application's threads.

    An `Event` keeps holding its internal lock if an exception arrives at the wrong moment, and every later `set` then
    hangs. An `Event` created before gevent's monkey patching blocks all greenlets. A flag has no such lock: each wait
    creates its own.
    """

    __slots__ = ("_is_set", "_waiters")

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: set[threading.Lock] = set()

    def is_set(self) -> bool:
        """Return True if the flag is set."""
        return self._is_set

    def set(self) -> None:
        """Wake all waiters, and let further waits return immediately until `clear`."""
        self._is_set = True
        for waiter in self._waiters.copy():
            with suppress(RuntimeError):  # The waiter was already woken.
                waiter.release()

    def clear(self) -> None:
        """Make further waits block."""
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for `set`, and return False if `timeout` seconds pass first. `timeout` may be None or infinite."""
        waiter = threading.Lock()
        waiter.acquire()
        try:
            self._waiters.add(waiter)
            is_endless = timeout is None or timeout > threading.TIMEOUT_MAX / 2
            return self._is_set or waiter.acquire(True, -1 if is_endless else max(0.0, timeout or 0.0))
        finally:
            self._waiters.discard(waiter)


class Doorbell:
    """Coalesces wakeups: wakes the reader of a queue once for all items that accumulate until it reads.

    A writer appends its item and calls `ring`. The reader calls `answer`, and then takes the items. A ring only counts
    once `wake` has returned, so if a ring is interrupted, the next writer wakes the reader again.
    """

    __slots__ = ("_round", "_rung_in", "_wake")

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        # Replaced each time the reader answers.
        self._round = object()
        self._rung_in: object = None

    def ring(self) -> None:
        """Wake the reader, unless it was already woken since it last answered."""
        present = self._round
        if self._rung_in is not present:
            self._wake()
            self._rung_in = present

    def mute(self) -> None:
        """Suppress wakeups until the next `answer`, because the reader is about to answer anyway."""
        self._rung_in = self._round

    def answer(self) -> None:
        """Record that the reader is about to take the items, so that the next `ring` wakes it again."""
        self._round = object()
