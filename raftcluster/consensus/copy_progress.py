"""Progress tracking for the copies of the tables that a node sends or receives."""

import time
from collections.abc import Callable
from typing import NamedTuple

from raftcluster.status import CopyRow, CopyStep


class _Step(NamedTuple):
    name: CopyStep
    began_at: float
    done_bytes: int
    total_bytes: int | None


class CopyProgress:
    """The progress of one copy. The thread that does the work updates it, and any thread may read it."""

    def __init__(self, member: str, clock: Callable[[], float] = time.monotonic) -> None:
        """Track a copy that has not started yet. `member` is the name of the member at the other end."""
        self.member = member
        self._clock = clock
        self._step: _Step | None = None

    def begin(self, step: CopyStep, total_bytes: int | None) -> None:
        """Start the next step. `total_bytes` may be an estimate, or None if the size is unknown."""
        self._step = _Step(step, self._clock(), 0, total_bytes)

    def advance(self, done_bytes: int) -> None:
        """Record that the current step has processed `done_bytes` so far."""
        assert self._step is not None
        self._step = self._step._replace(done_bytes=done_bytes)

    def row(self) -> CopyRow | None:
        """Return the copy's row for the node's status, or None if the copy has not started."""
        step = self._step
        if step is None:
            return None
        total_bytes = step.total_bytes
        if total_bytes is not None and total_bytes < step.done_bytes:
            total_bytes = None  # The estimate was too low.
        seconds_left = None
        if total_bytes is not None and step.done_bytes:
            seconds_per_byte = (self._clock() - step.began_at) / step.done_bytes
            seconds_left = (total_bytes - step.done_bytes) * seconds_per_byte
        return {
            "member": self.member,
            "step": step.name,
            "bytes": step.done_bytes,
            "total_bytes": total_bytes,
            "seconds_left": seconds_left,
        }
