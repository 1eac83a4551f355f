"""`stop`, `wait` and `await_stop`, which mean the same for a node in this process and for one in a child."""

import math
import queue
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Final, Literal

from raftcluster.internal.waiting.wakes import TaskWake

LOOK_SECONDS: Final = 0.5

EndReason = Literal["stopped", "removed", "destroyed", "failed"]


class Stoppable(ABC):
    """Lets a program wait until it is told to stop, or until its node has ended."""

    def __init__(self) -> None:
        self._stop: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._was_stopped = False
        # The tasks in `await_stop`. `stop` removes those that it wakes.
        self._awaiting: set[TaskWake] = set()

    def _renew_queue(self) -> None:
        """Use the queue class of this moment. gevent may have replaced it, and the original blocks all greenlets."""
        self._stop = queue.SimpleQueue()
        if self._was_stopped:
            self._stop.put(True)

    @abstractmethod
    def _has_ended(self) -> bool:
        """Return True if the node was closed or destroyed. If it has failed, raise its error."""

    @abstractmethod
    def _own_end(self) -> EndReason | None:
        """Return why the node has ended, or None if it runs or has never started."""

    @property
    def end_reason(self) -> EndReason | None:
        """Why the service has ended, or None if it has not. It can also be read after the `with` block.

        The value is `"removed"` if the node was removed from its cluster, `"destroyed"` if the cluster was destroyed,
        and `"failed"` if `wait` raises any other error than `Removed`. Otherwise it is `"stopped"` once the program has
        called `stop`, or has left the block.
        """
        return self._own_end() or ("stopped" if self._was_stopped else None)

    def stop(self) -> None:
        """Make `wait` or `await_stop` return. Safe to call from any thread, and from a signal handler."""
        self._was_stopped = True
        self._stop.put(True)
        for wake in self._awaiting.copy():
            self._awaiting.discard(wake)
            wake.signal()

    def wait(self, deadline: float = math.inf) -> bool:
        """Wait until the service should shut down, for at most `deadline` seconds.

        Returns:
            True after `stop`, or when the node was destroyed with its cluster; `end_reason` says which. False on
            timeout.

        Raises:
            Removed: The node was removed from its cluster.
            RaftclusterError: The node has failed with this error.
        """
        end = time.monotonic() + deadline
        while not self._has_ended():
            with suppress(queue.Empty):
                return self._stop.get(timeout=max(0, min(LOOK_SECONDS, end - time.monotonic())))
            if time.monotonic() >= end:
                return False
        return True

    async def await_stop(self, deadline: float = math.inf) -> bool:
        """The asyncio form of `wait`, with the same result and errors.

        It uses no thread, so cancellation and Ctrl-C end it immediately. Canceling it does not stop the service.
        """
        end = time.monotonic() + deadline
        wake = TaskWake()
        self._awaiting.add(wake)
        try:
            while not self.wait(0) and wake in self._awaiting:
                left = end - time.monotonic()
                if left <= 0:
                    return False
                await wake.wait(min(LOOK_SECONDS, left))
                wake.clear()
            return True
        finally:
            self._awaiting.discard(wake)
