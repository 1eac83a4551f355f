"""A reliable timeout for waiting on a `SimpleQueue`.

In Python 3.11 and 3.12, `SimpleQueue.get(timeout=...)` can block forever. It first takes the queue's lock if it is
free, and then computes the remaining time. If the thread was delayed in between, that time is negative, which means "no
limit". With a timeout of a few microseconds, a busy CPU is enough to trigger this.

`queue.Queue` does not have this bug, but it is slower, and a signal handler must not put anything into it.
"""

from __future__ import annotations

from queue import Empty, SimpleQueue


def get_within[T](queue: SimpleQueue[T], seconds: float | None) -> T:
    """Return the next item of a queue that only this thread reads.

    Raises `Empty` if there is none after `seconds`. If `seconds` is None, wait indefinitely.
    """
    try:
        return queue.get_nowait()
    except Empty:
        pass  # That attempt took the queue's lock, so the wait below starts immediately, with its full timeout.
    return queue.get(timeout=seconds)
