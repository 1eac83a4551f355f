"""Encodes and decodes frames. A frame is its length in 4 big-endian bytes, and then one msgpack value of that length.

Until the peer is authenticated, a frame has at most `HELLO_BYTES` and its containers at most `HELLO_ITEMS` items.
Afterwards a frame may have `FRAME_BYTES`. A frame that is too long is refused by its header alone, before memory is
allocated for it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import FrameError
from raftcluster.internal import limits

HEADER_BYTES: Final = 4
_LENGTH: Final = struct.Struct(">I")
_READ_ROOM_BYTES: Final = 16 * limits.KIB
"""Each read gets at least this much space, which is enough for a whole TLS record."""
_INITIAL_BUFFER_BYTES: Final = 2 * _READ_ROOM_BYTES
_KEPT_BUFFER_BYTES: Final = 256 * limits.KIB  # Larger buffers are released after use.


def encode(value: Value) -> bytes:
    """Return the frame for `value`. Raises `FrameError` if it would be longer than any peer accepts."""
    body = codec.pack(value)
    if len(body) > limits.FRAME_BYTES:
        raise FrameError(f"{len(body)} bytes where at most {limits.FRAME_BYTES} are allowed", subject="frame")
    return _LENGTH.pack(len(body)) + body


class Decoder:
    """Decodes frames as their bytes arrive. Read into `room()`, call `advance(count)`, and then take `values()`.

    The buffer holds at most one unfinished frame and one read. After a `FrameError` the connection must be closed.
    """

    def __init__(self, limit_bytes: int = limits.HELLO_BYTES, items: int | None = limits.HELLO_ITEMS) -> None:
        self._limit = limit_bytes
        self._items = items
        self._buffer = bytearray(_INITIAL_BUFFER_BYTES)
        self._view = memoryview(self._buffer)
        self._start = 0
        """The first frame that is not decoded yet begins at this offset of the buffer."""
        self._end = 0
        """The received bytes end at this offset of the buffer."""

    def lift_limits(self) -> None:
        """Accept frames of up to `FRAME_BYTES` from now on. Call this once the peer is authenticated."""
        self._limit = limits.FRAME_BYTES
        self._items = None

    @property
    def unfinished(self) -> bool:
        """True when a part of a frame is buffered."""
        return self._end > self._start

    def room(self) -> memoryview:
        """Return the buffer for the next read. It is valid until the next call of any method."""
        if len(self._buffer) - self._end < _READ_ROOM_BYTES:
            self._make_room()
        return self._view[self._end :]

    def advance(self, count: int) -> None:
        """Note that `count` bytes have been read into `room()`."""
        self._end += count

    def values(self) -> Iterator[Value]:
        """Decode the complete frames. Raises `FrameError` at the first malformed one."""
        while (length := self._first_frame_length()) is not None and (
            end := self._start + HEADER_BYTES + length
        ) <= self._end:
            body = self._view[end - length : end]
            if end == self._end:
                self._start = 0
                self._end = 0
            else:
                self._start = end
            value = codec.unpack(body, limit_bytes=self._limit, items=self._items)
            codec.check_nesting(value)
            yield value

    def trim(self) -> None:
        """Return to a small buffer if a large frame has enlarged it, and it is empty now."""
        if not self.unfinished and len(self._buffer) > _KEPT_BUFFER_BYTES:
            self._buffer = bytearray(_INITIAL_BUFFER_BYTES)
            self._view = memoryview(self._buffer)

    def _first_frame_length(self) -> int | None:
        """Return the length of the first frame, or None until its header has arrived."""
        if self._end - self._start < HEADER_BYTES:
            return None
        length: int = _LENGTH.unpack_from(self._buffer, self._start)[0]
        if length > self._limit:
            raise FrameError(f"a frame of {length} bytes where at most {self._limit} are allowed", subject="frame")
        return length

    def _make_room(self) -> None:
        """Move the unfinished frame to the front, and double the buffer until half of it is free.

        The doubling keeps the cost of copying at amortised O(1).
        """
        held = self._end - self._start
        size = max(len(self._buffer), HEADER_BYTES + (self._first_frame_length() or 0) + _READ_ROOM_BYTES)
        while size - held < max(_READ_ROOM_BYTES, size // 2):
            size *= 2
        if size == len(self._buffer):
            self._view[:held] = self._view[self._start : self._end]
        else:
            grown = bytearray(size)
            grown[:held] = self._view[self._start : self._end]
            self._buffer = grown
            self._view = memoryview(grown)
        self._start = 0
        self._end = held
