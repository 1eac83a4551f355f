"""The results of commands whose request id a caller chose. They are kept for a day, whatever other traffic there is.

The ring evicts by count, and every greylist check passes through it. That is enough for the library's own retries,
which know when their first attempt began. A caller may retry much later and at another host, so these results are also
stored by id. They share the ring's table, which puts them into snapshots, backups and digests:

    "result/" id          -> [machine, method, schema, packed results, [index, stamp] if provisional, fingerprint]
    "stamp/" stamp id     -> nothing: the order of expiry
    "total"               -> the size of all those rows, in bytes

The rows are written only under the feature `raftcluster.safe-defaults`, and omit the trailing fields that have their
default. Nothing is evicted early, and only the disk limits their number. Release 2.0 had a limit on the total, and its
logs must still give that row.

A result that means "try again later" is provisional. It answers only the operations that were sent before its entry was
applied, such as a duplicate of the refused one, so that no command is applied after its caller was told otherwise. A
later retry of the call is executed, and its result replaces the provisional one. It becomes final if the block goes on
without the call (see `handled_errors`).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from raftcluster.codec import Value, pack, unpack, unpack_items
from raftcluster.consensus.operations import ID_BYTES, STAMP_BYTES, UNREADABLE, Result, Ring, are_results
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.internal.retries.fingerprints import FINGERPRINT_BYTES, NO_FINGERPRINT
from raftcluster.machine import Tables

_RESULT: Final = b"result/"
_STAMP: Final = b"stamp/"
_AFTER_STAMPS: Final = b"stamp0"
TOTAL: Final = b"total"
_STAMP_KEY_BYTES: Final = len(_STAMP) + STAMP_BYTES + ID_BYTES
_KEY_BYTES: Final = len(_RESULT) + ID_BYTES + _STAMP_KEY_BYTES
"""Size of the two keys of one result."""


class ChosenResult(NamedTuple):
    """What is stored under a chosen id."""

    machine: str
    """Empty if the result answers any call with this id, because no command was executed."""
    method: str
    """The text that the command starts with, or an empty string."""
    schema: int
    """The schema of the machine that ran the command."""
    packed: bytes
    provisional: Sequence[int] = ()
    """The index and the stamp of the entry that has stored a provisional result. Empty for a final one."""
    fingerprint: bytes = NO_FINGERPRINT
    """The fingerprint of the call that first used the id."""

    def to_row(self) -> bytes:
        """Return the stored form."""
        if self.fingerprint != NO_FINGERPRINT:
            return pack(list(self))
        return pack(list(self[:-1] if self.provisional else self[:-2]))

    def answers(self, submit_index: int) -> bool:
        """Return whether this is the result of an operation that was sent when `submit_index` had been applied."""
        return not self.provisional or submit_index < self.provisional[0]

    @property
    def results(self) -> list[Result]:
        """One result for each command that has this id."""
        results: list[Result] = unpack_items(self.packed, [UNREADABLE])
        return results


class ChosenResults:
    """The stored results under chosen ids. Runs on the tick thread."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._total = 0
        # The lowest key of the order of expiry, or None if no result is kept. With it, most entries read no row.
        self._oldest: bytes | None = None
        self.load()

    def load(self) -> None:
        """Replace the in-memory state with the contents of the tables."""
        total = self._tables.get(Ring.TABLE, TOTAL)
        self._total = 0 if total is None else unpack(total)
        self._oldest = next(iter(self._stamp_keys(_STAMP, 1)), None)

    def get(self, request_id: bytes) -> ChosenResult | None:
        """Return what is kept under this id, or None."""
        row = None if self._oldest is None else self._tables.get(Ring.TABLE, _RESULT + request_id)
        return None if row is None else ChosenResult(*unpack(row, limit_bytes=limits.VALUE_BYTES))

    def add(self, request_id: bytes, result: ChosenResult, stamp: int) -> None:
        """Keep `result` under an id that has none yet."""
        row = result.to_row()
        stamp_key = _stamp_key(stamp, request_id)
        self._tables.put(Ring.TABLE, _RESULT + request_id, row)
        self._tables.put(Ring.TABLE, stamp_key, b"")
        self._oldest = min(self._oldest or stamp_key, stamp_key)
        self._set_total(self._total + _KEY_BYTES + len(row))

    def remove(self, request_id: bytes, result: ChosenResult) -> None:
        """Delete the provisional `result` that is kept under this id."""
        _, stamp = result.provisional
        stamp_key = _stamp_key(stamp, request_id)
        self._set_total(self._total - self._delete(stamp_key))
        if stamp_key == self._oldest:
            self._oldest = next(iter(self._stamp_keys(stamp_key, 1)), None)

    def expire(self, stamp: int, most: int) -> None:
        """Delete up to `most` of the results that have been kept long enough."""
        if self._oldest is None or not _is_due(self._oldest, stamp):
            return
        keys = self._stamp_keys(self._oldest, most + 1)
        due = [key for key in keys[:most] if _is_due(key, stamp)]
        freed = sum(map(self._delete, due))
        self._oldest = next(iter(keys[len(due) :]), None)
        self._set_total(self._total - freed)

    def _delete(self, stamp_key: bytes) -> int:
        """Delete the two rows of a result, and return their size."""
        result_key = _RESULT + stamp_key[-ID_BYTES:]
        size = _KEY_BYTES + len(self._tables.get(Ring.TABLE, result_key) or b"")
        self._tables.delete(Ring.TABLE, result_key)
        self._tables.delete(Ring.TABLE, stamp_key)
        return size

    def _stamp_keys(self, start: bytes, limit: int) -> list[bytes]:
        return [key for key, _ in self._tables.scan(Ring.TABLE, start, _AFTER_STAMPS, limit)]

    def _set_total(self, total: int) -> None:
        self._total = total
        self._tables.put(Ring.TABLE, TOTAL, pack(total))


def _stamp_key(stamp: int, request_id: bytes) -> bytes:
    return _STAMP + stamp.to_bytes(STAMP_BYTES, "big") + request_id


def _is_due(stamp_key: bytes, now: int) -> bool:
    stamp = int.from_bytes(stamp_key[len(_STAMP) : -ID_BYTES], "big")
    return stamp + limits.CHOSEN_RESULT_SECONDS * 1000 <= now


def inspect_row(table: str, key: bytes, value: bytes) -> None:
    """Raise `FrameError` if a row of the ring's table is malformed. This implements `machine.Inspectable`."""
    if key < Ring.END:
        Ring.row(key, value)
    elif not _is_row(key, value):
        raise FrameError(f"row {key!r:.40} is not a valid row of the kept results", subject="snapshot")


def _is_row(key: bytes, value: bytes) -> bool:
    if key.startswith(_STAMP):
        return len(key) == _STAMP_KEY_BYTES and not value
    match unpack(value, limit_bytes=limits.VALUE_BYTES):
        case int():
            return key == TOTAL
        case [str(), str(), int(), bytes(packed), *more] if _are_optional_fields(more):
            return key[:-ID_BYTES] == _RESULT and are_results(unpack_items(packed, [UNREADABLE]))
    return False


def _are_optional_fields(fields: list[Value]) -> bool:
    match fields:
        case [] | [[int(), int()]]:
            return True
        case [[] | [int(), int()], bytes(fingerprint)]:
            return len(fingerprint) == FINGERPRINT_BYTES
    return False
