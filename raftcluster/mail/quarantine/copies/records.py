"""In-memory set of the cluster's record ids, from which a host learns which records were added and removed.

The tables keep no change list, and no ordering reveals what is new: messages have different lifetimes, and an id can be
days older than its capture. Only a full comparison of all ids finds every change. Each change triggers such a
comparison, but the comparisons are throttled to a small share of the time. To find changes sooner in a large
quarantine, a quick check first covers the places where changes are likely: the newest and the oldest ids, the next
expiries, and the latest audit trail entries. If the record count then shows that a change was missed, the full
comparison runs sooner.
"""

import time
from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from raftcluster.internal.host import Host
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.internal.throttling.duty_cycle import rest_after
from raftcluster.machine import ReadTables
from raftcluster.mail import trail
from raftcluster.mail.quarantine.id_set import IdSet
from raftcluster.mail.quarantine.machine import EXPIRIES, ID_BYTES, NAME, STATES, read_audit_entries, read_usage

_IDS: Final = 1_000
"""Number of ids compared per read on the tick thread."""
_LIKELY_IDS: Final = 100
"""Number of ids checked in each of the places where changes are likely."""
_COMPARISON_SHARE: Final = 1 / 101
"""Share of a core for full comparisons: each is followed by a pause a hundred times as long as its work."""
_URGENT_SHARE: Final = 1 / 4
"""Share of a core for full comparisons when a change is known to have been missed."""

OnChange = Callable[[Sequence[str], Sequence[str]], None]
"""Called with the ids of added and of removed records. If it raises, the same ids are reported again later."""


class _QuickCheck(NamedTuple):
    """Result of a quick check, which reads only the places in the tables where changes are likely."""

    recorded: set[str]
    unrecorded: set[str]
    expiring: list[str]
    newest_audit_number: int
    records: int


class RecordIds:
    """Tracks the record ids in this node's tables.

    Only one thread may call `follow` and `compare_all`. `ids` and `note_change` may be used from any thread.
    """

    def __init__(self, host: Host, on_change: OnChange, rest: Callable[[], None]) -> None:
        """Start with no known ids. `rest` is called between reads to throttle the work, and may raise to abort it."""
        self.ids = IdSet()
        self._host = host
        self._on_change = on_change
        self._throttle = rest
        self._expiring: list[str] = []
        self._newest_audit_number: int | None = None
        # Whether the tables have changed since the last full comparison started.
        self._has_changed = True
        self._compared_at = 0.0
        self._comparison_seconds = 0.0

    def note_change(self) -> None:
        """Record that the tables have changed. Never blocks."""
        self._has_changed = True

    def follow(self) -> None:
        """Look for added and removed records, and pass them to `on_change`. Raises `Unavailable`.

        A change that the quick check misses is reported by the next full comparison, which may run in a later call.
        """
        # A second pass finds what changed during the first one.
        is_complete = self._quick_check() or self._quick_check()
        rest = rest_after(self._comparison_seconds, _COMPARISON_SHARE if is_complete else _URGENT_SHARE)
        if (self._has_changed or not is_complete) and time.monotonic() >= self._compared_at + rest:
            self.compare_all()

    def compare_all(self) -> None:
        """Report every difference between `ids` and the tables. Raises `Unavailable`."""
        self._has_changed = False
        begin = time.thread_time()
        try:
            self._compare_after("")
        except BaseException:
            self._has_changed = True
            raise
        self._compared_at = time.monotonic()
        self._comparison_seconds = 2 * (time.thread_time() - begin)  # The tick thread does about as much.

    def _quick_check(self) -> bool:
        """Check the places in the tables where changes are likely, and report the changes found there.

        Return True if the number of known ids then matches the number of records.
        """
        newest = next(self.ids.batches(_LIKELY_IDS), [])
        self._compare_after(newest[-1] if len(newest) == _LIKELY_IDS else "")
        likely = {*self._expiring, *self.ids.after("", _LIKELY_IDS)}
        result = self._host.query(NAME, partial(_read_quick_check, likely, self._newest_audit_number))
        self._report(sorted(result.recorded - {*self.ids.among(result.recorded)}), self.ids.among(result.unrecorded))
        self._expiring = result.expiring
        self._newest_audit_number = result.newest_audit_number
        return result.records == len(self.ids)

    def _compare_after(self, last: str) -> None:
        while True:
            known = self.ids.after(last, _IDS)
            found = [key.hex() for key, _ in self._host.query(NAME, partial(_read_states, last))]
            ends = [ids[-1] for ids in (known, found) if len(ids) == _IDS]
            if ends:
                last = min(ends)
                known = known[: bisect_right(known, last)]
                found = found[: bisect_right(found, last)]
            if known != found:
                self._report(sorted({*found} - {*known}), sorted({*known} - {*found}))
            if not ends:
                return
            self._throttle()

    def _report(self, added: Sequence[str], gone: Sequence[str]) -> None:
        if added or gone:
            self._on_change(added, gone)
            self.ids.add(added)
            self.ids.remove(gone)


def read_unrecorded(ids: Sequence[str], tables: ReadTables, now: int) -> list[str]:
    """Return those of `ids` that have no record."""
    return [message_id for message_id in ids if tables.get(STATES, bytes.fromhex(message_id)) is None]


def _read_states(after: str, tables: ReadTables, now: int) -> list[tuple[bytes, bytes]]:
    return tables.scan(STATES, bytes.fromhex(after) + b"\0" if after else b"", limit=_IDS)


def _read_quick_check(likely: set[str], known_audit_number: int | None, tables: ReadTables, now: int) -> _QuickCheck:
    newest_audit_number = trail.read_newest(tables)
    entries = [] if known_audit_number is None else read_audit_entries(tables, known_audit_number, _IDS)
    asked = likely | {entry.message.hex() for entry in entries if len(entry.message) == ID_BYTES}
    recorded = {message_id for message_id in asked if tables.get(STATES, bytes.fromhex(message_id)) is not None}
    expiring = [key[NUMBER.size :].hex() for key, _ in tables.scan(EXPIRIES, limit=_LIKELY_IDS)]
    return _QuickCheck(recorded, asked - recorded, expiring, newest_audit_number, read_usage(tables)[0])
