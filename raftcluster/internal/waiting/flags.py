"""Signals between threads that stay intact if a signal's handler raises in the middle of them, as Ctrl-C does."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress


class Flag:
    """A `threading.Event` that the program's threads may use.

    An `Event` keeps its inner lock if an exception comes at the wrong moment, and each later `set` then hangs. One that
    was made before gevent's patching blocks all greenlets. A flag has no such lock, and each wait makes its own.
    """

    __slots__ = ("_is_set", "_waiters")

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: set[threading.Lock] = set()

    def is_set(self) -> bool:
        """Return True from `set` until `clear`."""
        return self._is_set

    def set(self) -> None:
        """End all waits, and all further ones until `clear`."""
        self._is_set = True
        for waiter in self._waiters.copy():
            with suppress(RuntimeError):  # It was woken already.
                waiter.release()

    def clear(self) -> None:
        """Make further waits block."""
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for `set`, and return False if `timeout` seconds have passed first. They may be None or infinite."""
        waiter = threading.Lock()
        waiter.acquire()
        try:
            self._waiters.add(waiter)
            is_endless = timeout is None or timeout > threading.TIMEOUT_MAX / 2
            return self._is_set or waiter.acquire(True, -1 if is_endless else max(0.0, timeout or 0.0))
        finally:
            self._waiters.discard(waiter)


class Doorbell:
    """Wakes the reader of a queue once for all items that gather until it reads.

    A writer appends its item and calls `ring`. The reader calls `answer`, and then takes the items. A ring counts only
    after `wake` has returned, so one that was interrupted is made again by the next writer.
    """

    __slots__ = ("_round", "_rung_in", "_wake")

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._round = object()
        """This is replaced each time that the reader answers."""
        self._rung_in: object = None

    def ring(self) -> None:
        """Wake the reader, unless that was done since it has last answered."""
        present = self._round
        if self._rung_in is not present:
            self._wake()
            self._rung_in = present

    def mute(self) -> None:
        """Wake the reader no more, because it is about to answer anyway."""
        self._rung_in = self._round

    def answer(self) -> None:
        """Have the next `ring` wake the reader again."""
        self._round = object()
