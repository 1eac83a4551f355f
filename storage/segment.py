"""Encoding and decoding of the log's on-disk format. This module does no I/O.

The log consists of numbered *frames* in *segments*. A segment is a fixed-length file that is filled with zeros before
use.

    segment   frames, then zeros
    frame     a mark (1), length of the payload (4), its CRC-32 (4), sequence number (8), CRC-32 of these seventeen
              bytes (4); the payload, a msgpack array of records; a mark (1); all numbers big-endian

Frames are numbered consecutively across segments, and a segment is named after the number of its first frame. That
frame has a single record, the state of the log before the segment:
`["segment", index of the first and of the last entry, term, vote, commit index]`. All other records are those of
`ports.Record`.

**Torn or damaged?** A frame is only written once the previous one is durable, so only the last frame can be torn, and
nothing follows it. A disk writes whole sectors, and a killed process leaves a prefix. A torn frame therefore either is
all zeros in its part of some sector, or lacks its final mark. The marks are nonzero, so this works even if only one
byte of the frame lies in a sector. Any other frame with a bad checksum was damaged later and is never repaired: a log
that mistakes damage for a torn write loses acknowledged entries (Alagappan et al., Protocol-Aware Recovery for
Consensus-Based Storage, FAST 2018).

The following kinds of damage cannot be distinguished from a torn write:

* The last frame is corrupted and has a whole sector of zeros.
* The sector with the last frame's header is zeroed, along with the earlier frames in that sector.
* Headers are zeroed while the last frame is also torn.
* The end of a segment is zeroed entirely.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import itemgetter
from struct import Struct
from typing import Any, Final, NamedTuple
from zlib import crc32

from raftcluster import codec
from raftcluster.errors import FrameError
from raftcluster.storage.ports import Entry, LogImage, Record

SECTOR: Final = 512
"""The smallest unit that a disk writes atomically."""

MARK: Final = 0xFF
_HEAD: Final = Struct(">BIIQ")
_INDEX: Final = itemgetter(1)
"""Key function that returns the index of a log entry."""
_HEAD_CHECKSUM: Final = Struct(">I")
_SEQUENCE: Final = slice(9, 17)
HEAD_BYTES: Final = _HEAD.size + _HEAD_CHECKSUM.size
_RECORD_TYPES: Final[dict[str, tuple[tuple[type, ...], ...]]] = {
    "append": ((bytes, int, int),),
    "truncate": ((int,),),
    "cut": ((int,),),
    "reset": ((),),
    "vote": ((int, str), (int, type(None))),
    "commit": ((int,),),
}
"""The allowed combinations of value types for each kind of record."""
_START_TYPES: Final = ((int, int, int, str, int), (int, int, int, type(None), int))
START: Final = "segment"
SHORTER: Final = ("truncate", "cut", "reset")
"""Record kinds that remove entries."""


class Damage(Exception):
    """Stored data differs from what was written. The caller adds the path to the message."""


class SegmentPosition(NamedTuple):
    """The offset of a frame in its segment, and the frame's sequence number."""

    offset: int
    sequence: int


def frame(sequence: int, records: Sequence[Record | list[Any]]) -> bytes:
    """Encode a frame."""
    payload = codec.pack(records)
    head = _HEAD.pack(MARK, len(payload), crc32(payload), sequence)
    return b"".join((head, _HEAD_CHECKSUM.pack(crc32(head)), payload, bytes((MARK,))))


def frames(data: bytes, sequence: int) -> Iterator[tuple[SegmentPosition, list[Any]]]:
    """Decode the complete frames of a segment whose first frame has the number `sequence`.

    For each frame, yields the position after it and its records. Raises `Damage` if a frame's checksum is correct but
    its payload is not a list of records.
    """
    position = SegmentPosition(0, sequence)
    while (payload := _payload(data, position)) is not None:
        position = SegmentPosition(_frame_end(position, len(payload)), position.sequence + 1)
        try:
            records = codec.unpack(payload, limit_bytes=len(payload))
        except FrameError as error:
            raise Damage(f"frame {position.sequence - 1} cannot be read: {error}") from error
        if type(records) is not list or not all(type(record) is list and record for record in records):
            raise Damage(f"frame {position.sequence - 1} does not contain records")
        yield position, records


def torn_length(data: bytes, position: SegmentPosition) -> int:
    """Return the length of the torn frame after the last complete one, or 0 if nothing was written there.

    Raises `Damage` if anything but a torn frame is there.
    """
    rest = data[position.offset :].rstrip(b"\0")
    if not rest:
        return 0
    last = position.offset + len(rest)
    head = data[position.offset : position.offset + HEAD_BYTES]
    has_head = _is_head(head, position.sequence)
    end = _frame_end(position, _HEAD.unpack_from(head)[1]) if has_head else max(last, _frame_end(position, 0))
    if end > len(data):
        raise Damage(f"frame {position.sequence} is longer than its file")
    boundaries = [position.offset, *range(position.offset - position.offset % SECTOR + SECTOR, end, SECTOR), end]
    written = [(start, any(data[start:stop])) for start, stop in pairwise(boundaries)]
    if data[end - 1] and all(has_data for _, has_data in written):
        raise Damage(f"frame {position.sequence} fails its checksum")
    head_end = position.offset + HEAD_BYTES
    if not has_head and last > head_end and all(has_data for start, has_data in written if start < head_end):
        raise Damage(f"frame {position.sequence} fails its header checksum")
    if last > end or (not has_head and _has_later_frames(data, position, last)):
        raise Damage(f"frame {position.sequence} fails its checksum, and others follow")
    return end - position.offset


def _has_later_frames(data: bytes, position: SegmentPosition, last: int) -> bool:
    """Return True if later frames follow the one at `position`, whose header and length are lost.

    The next headers may be lost too, so accept any sequence number that is plausible at its offset. Unlike frame-like
    bytes inside a command, real frames continue up to `last`, the end of the data.
    """
    at = data.find(MARK, position.offset + 1)
    while at >= 0:
        number = int.from_bytes(data[at : at + HEAD_BYTES][_SEQUENCE])
        reached = (at - position.offset) // (HEAD_BYTES + 1)
        end = _end_of_frames(data, SegmentPosition(at, number)) if 0 < number - position.sequence <= reached else at
        if end == last:
            return True
        at = data.find(MARK, max(at + 1, end))
    return False


def _end_of_frames(data: bytes, position: SegmentPosition) -> int:
    """Return the end of the complete frames that begin at `position`."""
    while (payload := _payload(data, position)) is not None:
        position = SegmentPosition(_frame_end(position, len(payload)), position.sequence + 1)
    return position.offset


def _payload(data: bytes, position: SegmentPosition) -> bytes | None:
    """Return the payload of the frame at `position`, or None if there is no complete frame."""
    head = data[position.offset : position.offset + HEAD_BYTES]
    if not _is_head(head, position.sequence):
        return None
    _, length, checksum, _ = _HEAD.unpack_from(head)
    end = _frame_end(position, length)
    payload = data[position.offset + HEAD_BYTES : end - 1]
    return payload if data[end - 1 : end] == bytes((MARK,)) and crc32(payload) == checksum else None


def _frame_end(position: SegmentPosition, length: int) -> int:
    """Return the end of a frame with a payload of this length."""
    return position.offset + HEAD_BYTES + length + 1


def _is_head(head: bytes, sequence: int) -> bool:
    is_intact = head[_HEAD.size :] == _HEAD_CHECKSUM.pack(crc32(head[: _HEAD.size]))
    return is_intact and head[0] == MARK and int.from_bytes(head[_SEQUENCE]) == sequence


@dataclass(slots=True)
class LogState:
    """The state of a log after some of its records, without the entries."""

    first: int = 0
    """The index of the first entry, or 0 if the log is empty."""
    last: int = 0
    """The index of the last entry, or 0 if the log is empty."""
    term: int = 0
    vote: str | None = None
    commit: int = 0

    def copy(self) -> LogState:
        return LogState(self.first, self.last, self.term, self.vote, self.commit)

    def start(self) -> list[Any]:
        """Return the first record of a segment that begins in this state."""
        return [START, self.first, self.last, self.term, self.vote, self.commit]

    def apply(self, record: Sequence[Any]) -> None:
        """Apply a record. Raises `Damage` for an invalid record, or an entry that does not follow the last one."""
        kind, *values = record or (None,)
        if type(kind) is not str or tuple(map(type, values)) not in _RECORD_TYPES.get(kind, ()):
            raise Damage(f"a record of an unknown kind: {kind!r}")
        if kind == "append":
            index = values[1]
            if index < 1 or (self.last and index != self.last + 1):
                raise Damage(f"entry {index} does not follow {self.last}")
            self.first = self.first or index
            self.last = index
        elif kind == "vote":
            self.term, self.vote = values
        elif kind == "commit":
            (self.commit,) = values
        else:
            if kind == "truncate":
                self.last = min(self.last, values[0] - 1)
            elif kind == "cut":
                self.first = max(self.first, values[0])
            if kind == "reset" or self.last < self.first:
                self.first = 0
                self.last = 0


class Replay:
    """Restores a log from its segments, oldest first."""

    def __init__(self) -> None:
        self.state = LogState()
        self.newest = 0
        """The offset of the last frame in the last segment."""
        self.last_appended = 0
        """The highest index of an entry appended in the last segment, ignoring those before a "reset" record."""
        # The sequence number expected of the next frame.
        self._next_sequence = 0
        # The entries read so far. If a segment is missing, only those after it.
        self._entries: list[Entry] = []
        # The entries read before the first missing segment.
        self._before_gap: list[Entry] = []

    def image(self) -> LogImage:
        """Return the restored log. Raises `Damage` when a segment with entries is missing."""
        state = self.state
        if state.last and len(self._entries) != state.last - state.first + 1:
            raise Damage(f"the segment that holds entry {state.first} is missing")
        return LogImage(self._entries, state.term, state.vote, state.commit)

    def partial_image(self) -> LogImage:
        """Return the readable part of a damaged log, up to the damage or the first missing segment."""
        return LogImage(self._before_gap or self._entries, self.state.term, self.state.vote, self.state.commit)

    def add(self, data: bytes, number: int) -> SegmentPosition:
        """Add the complete frames of the next segment, whose first frame has this `number`.

        Returns the position after them. Raises `Damage` if the segment is damaged.
        """
        end = SegmentPosition(0, number)
        self.last_appended = 0
        for position, records in frames(data, number):
            if end.offset:
                self._apply(records)
            else:
                self._apply_first_frame(records, follows=number == self._next_sequence)
            self.newest = end.offset
            end = position
        if not end.offset:
            raise Damage(f"frame {number}, the first of its segment, fails its checksum")
        self._next_sequence = end.sequence
        return end

    def _apply_first_frame(self, records: list[Any], *, follows: bool) -> None:
        """Check and apply a segment's first frame. `follows` is whether the previous segment is present."""
        if len(records) != 1 or records[0][:1] != [START] or tuple(map(type, records[0][1:])) not in _START_TYPES:
            raise Damage("a segment does not begin with the log's state")
        state = LogState(*records[0][1:])
        if not follows:
            self.state = state
            self._before_gap = self._before_gap or self._entries
            self._entries = []
        elif state != self.state:
            raise Damage(f"a segment begins with {state} instead of {self.state}")

    def _apply(self, records: list[Any]) -> None:
        for record in records:
            self.state.apply(record)
            if record[0] == "append":
                self._entries.append((record[1], record[2], record[3]))
                self.last_appended = max(self.last_appended, record[2])
            elif record[0] in SHORTER:
                del self._entries[bisect_right(self._entries, self.state.last, key=_INDEX) :]
                del self._entries[: bisect_left(self._entries, self.state.first, key=_INDEX)]
                if record[0] == "reset":
                    self.last_appended = 0
