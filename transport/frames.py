"""Message framing. A frame is a 4-byte big-endian length, followed by one msgpack value of that length.

On a new connection, a frame is limited to `HELLO_BYTES` and its containers to `HELLO_ITEMS` items. After
`Decoder.lift_limits`, the limit is `FRAME_BYTES`. An oversized frame is rejected on its header alone, before memory is
allocated for it.
"""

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
"""Minimum buffer space for each read: enough for a whole TLS record."""
_INITIAL_BUFFER_BYTES: Final = 2 * _READ_ROOM_BYTES
_KEPT_BUFFER_BYTES: Final = 256 * limits.KIB  # Larger buffers are released after use.


def encode(value: Value) -> bytes:
    """Return the frame for `value`. Raises `FrameError` if it would be longer than any peer accepts."""
    body = codec.pack(value)
    if len(body) > limits.FRAME_BYTES:
        raise FrameError(f"{len(body)} bytes exceed the limit of {limits.FRAME_BYTES}", subject="frame")
    return _LENGTH.pack(len(body)) + body


class Decoder:
    """An incremental frame decoder. Read into `room()`, call `advance(count)`, and then iterate over `values()`.

    The buffer holds at most one incomplete frame and one read. After a `FrameError`, the connection must be closed.
    """

    def __init__(self, limit_bytes: int = limits.HELLO_BYTES, items: int | None = limits.HELLO_ITEMS) -> None:
        self._limit = limit_bytes
        self._items = items
        self._buffer = bytearray(_INITIAL_BUFFER_BYTES)
        self._view = memoryview(self._buffer)
        # Offset of the first undecoded frame in the buffer.
        self._start = 0
        # Offset just past the received bytes.
        self._end = 0

    def lift_limits(self) -> None:
        """Raise the frame size limit to `FRAME_BYTES`, and remove the limit on container lengths.

        On an incoming connection, call this only once the peer is authenticated.
        """
        self._limit = limits.FRAME_BYTES
        self._items = None

    @property
    def unfinished(self) -> bool:
        """Whether the buffer holds bytes that have not been decoded yet, such as part of a frame."""
        return self._end > self._start

    def room(self) -> memoryview:
        """Return the buffer for the next read. It is only valid until the next method call."""
        if len(self._buffer) - self._end < _READ_ROOM_BYTES:
            self._make_room()
        return self._view[self._end :]

    def advance(self, count: int) -> None:
        """Record that `count` bytes were read into `room()`."""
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
        """Shrink the buffer if a large frame enlarged it and it is now empty."""
        if not self.unfinished and len(self._buffer) > _KEPT_BUFFER_BYTES:
            self._buffer = bytearray(_INITIAL_BUFFER_BYTES)
            self._view = memoryview(self._buffer)

    def _first_frame_length(self) -> int | None:
        """Return the length of the first frame, or None until its header has arrived."""
        if self._end - self._start < HEADER_BYTES:
            return None
        length: int = _LENGTH.unpack_from(self._buffer, self._start)[0]
        if length > self._limit:
            raise FrameError(f"a frame of {length} bytes exceeds the limit of {self._limit}", subject="frame")
        return length

    def _make_room(self) -> None:
        """Move the incomplete frame to the front, and double the buffer until half of it is free.

        Doubling keeps the cost of copying at amortized O(1).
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
