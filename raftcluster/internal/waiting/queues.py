"""Waits for an item of a `SimpleQueue`, for no longer than a given time.

In Python 3.11 and 3.12, `SimpleQueue.get(timeout=...)` can wait forever. It first takes the queue's lock if that is
free, and then computes the time that is left. If the thread was held up meanwhile, that time is negative, which means
"no limit". A timeout of some microseconds needs only a busy processor for that.

`queue.Queue` has no such fault. But it is slower, and a signal handler must not put anything into it.
"""

from __future__ import annotations

from queue import Empty, SimpleQueue
from typing import TypeVar

T = TypeVar("T")


def get_within(queue: SimpleQueue[T], seconds: float | None) -> T:
    """Return the next item of a queue that only this thread reads.

    Raises `Empty` if there is none after `seconds`. With None, the wait has no limit.
    """
    try:
        return queue.get_nowait()
    except Empty:
        pass  # The attempt has taken the queue's lock, so the wait below begins at once, with all of its time.
    return queue.get(timeout=seconds)
