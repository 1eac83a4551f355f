"""Splits the answers that exceed a frame, such as long listings, into parts. This module is pure.

A call runs once, and only its packed result is split. The result is therefore as consistent as in the node's own
process, and no call needs a paging scheme of its own.
"""

from collections import deque
from typing import Final

from raftcluster.calls.protocol import LAST_PART, PART, packed_answer
from raftcluster.internal import limits

PART_BYTES: Final = 256 * limits.KIB
"""Size of a part. Other answers on the connection, such as verdicts, wait for at most one part."""


class LongAnswers:
    """The parts that one connection has yet to send. Calls take turns, so that none times out behind another."""

    def __init__(self) -> None:
        self.size = 0
        """Total size of the remaining parts, in bytes."""
        # The packed parts by call number. The first call is served next.
        self._parts: dict[int, deque[bytes]] = {}

    def __contains__(self, number: int) -> bool:
        return number in self._parts

    def add(self, number: int, packed: bytes) -> None:
        """Queue a packed message behind the earlier ones of its call."""
        parts = self._parts.setdefault(number, deque())
        for start in range(0, len(packed), PART_BYTES):
            end = start + PART_BYTES
            parts.append(packed_answer(number, PART if end < len(packed) else LAST_PART, packed[start:end]))
            self.size += len(parts[-1])

    def pop(self) -> bytes:
        """Remove and return the next part, as a packed message."""
        number = next(iter(self._parts))
        parts = self._parts.pop(number)
        part = parts.popleft()
        if parts:
            self._parts[number] = parts
        self.size -= len(part)
        return part
