"""A compact sorted set of message ids: 16 bytes per id, where a `set` of strings would need 120."""

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftcluster.mail.quarantine.machine import ID_BYTES

_PAGE_IDS: Final = 256
"""Target number of ids per page. A page is split when it reaches twice this number."""


class IdSet:
    """A set of hexadecimal ids, packed into pages.

    Each change rewrites the pages that it touches, so add or remove neighboring ids in one call. Thread-safe, even
    while another thread iterates.
    """

    def __init__(self, ids: Iterable[str] = ()) -> None:
        self._lock = threading.Lock()
        self._pages = [b""]
        # Page i contains the ids from `_starts[i]` up to, but excluding, `_starts[i + 1]`.
        self._starts = [""]
        self._length = 0
        self.add(ids)

    def __len__(self) -> int:
        return self._length

    def __contains__(self, message_id: str) -> bool:
        with self._lock:
            page = self._pages[bisect_right(self._starts, message_id) - 1]
        return find_aligned(page, bytes.fromhex(message_id), ID_BYTES) >= 0

    def add(self, ids: Iterable[str]) -> None:
        """Add `ids` to the set."""
        self._change(ids, set.update)

    def remove(self, ids: Iterable[str]) -> None:
        """Remove `ids` from the set, ignoring those that are absent."""
        if self._length:
            self._change(ids, set.difference_update)

    def among(self, ids: Iterable[str]) -> list[str]:
        """Return the subset of `ids` that is in the set, in ascending order."""
        with self._lock:
            return [
                message_id
                for at, part in self._parts(ids)
                for message_id in sorted({*part} & {*_unpack(self._pages[at])})
            ]

    def after(self, message_id: str, count: int) -> list[str]:
        """Return the `count` lowest ids above `message_id`, ascending. The empty string sorts before all ids."""
        found: list[str] = []
        with self._lock:
            at = bisect_right(self._starts, message_id) - 1
            while at < len(self._pages) and len(found) < count:
                ids = _unpack(self._pages[at])
                found += ids[bisect_right(ids, message_id) :]
                at += 1
        return found[:count]

    def before(self, message_id: str, count: int) -> list[str]:
        """Return the `count` highest ids below `message_id`, in descending order."""
        found: list[str] = []
        with self._lock:
            at = bisect_right(self._starts, message_id) - 1
            while at >= 0 and len(found) < count:
                ids = _unpack(self._pages[at])
                found += reversed(ids[: bisect_left(ids, message_id)])
                at -= 1
        return found[:count]

    def batches(self, count: int) -> Iterator[list[str]]:
        """Yield all ids in lists of up to `count`, newest first. Each list is read lazily."""
        last = "g"  # This sorts after every hexadecimal digit.
        while ids := self.before(last, count):
            last = ids[-1]
            yield ids

    def _parts(self, ids: Iterable[str]) -> Iterator[tuple[int, list[str]]]:
        """Group `ids` by page, and yield (page number, ids) pairs."""
        ordered = sorted(ids)
        begin = 0
        while begin < len(ordered):
            following = bisect_right(self._starts, ordered[begin])
            end = bisect_left(ordered, self._starts[following]) if following < len(self._starts) else len(ordered)
            yield following - 1, ordered[begin:end]
            begin = end

    def _change(self, ids: Iterable[str], change: Callable[[set[str], list[str]], None]) -> None:
        with self._lock:
            for at, part in self._parts(ids):
                members = set(_unpack(self._pages[at]))
                self._length -= len(members)
                change(members, part)
                self._length += len(members)
                self._rewrite(at, sorted(members))

    def _rewrite(self, at: int, ids: list[str]) -> None:
        if not ids and at > 0:
            del self._pages[at]
            del self._starts[at]
        elif len(ids) < 2 * _PAGE_IDS:
            self._pages[at] = bytes.fromhex("".join(ids))
        else:
            cuts = range(0, len(ids), _PAGE_IDS)
            self._pages[at : at + 1] = [bytes.fromhex("".join(ids[cut : cut + _PAGE_IDS])) for cut in cuts]
            self._starts[at + 1 : at + 1] = [ids[cut] for cut in cuts[1:]]


def find_aligned(rows: bytes | bytearray, beginning: bytes, width: int) -> int:
    """Return the offset of the first row of `width` bytes that starts with `beginning`, or -1."""
    offset = rows.find(beginning)
    while offset > 0 and offset % width:
        offset = rows.find(beginning, offset + 1)
    return offset


def _unpack(page: bytes) -> list[str]:
    return page.hex(" ", ID_BYTES).split()
