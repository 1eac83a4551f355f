"""Remembers when the rows expire that a count has read, so that no later count has to read them again.

The stored count of a table includes the expired rows that await their sweep. If each `len` looked for them, a backlog
would slow the commands down, and with them the sweeps that are to end it.

This module is pure: it uses no clock and does no input or output.
"""

import threading
from typing import Final

from sortedcontainers import SortedList

from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.machine import ReadTables
from raftcluster.objects.gaps import Gaps
from raftcluster.objects.row_format import DUE_TIME_IN_ROW, EXPIRY, EXPIRY_IN_ROW, NEVER, ROWS

PAGE_ROWS: Final = 250
"""Number of entries of the `expiry` table that are read at once."""
READ_AHEAD_MS: Final = 60_000
"""How long before their due time rows may be read.

Each count reads one page ahead. So if a table is counted often, no single count pays for all rows that expire together.
"""


class _Tally:
    """The expiries of exactly those rows of one table whose key in the `expiry` table is below `position`."""

    def __init__(self) -> None:
        self.position = b""
        self.by_key: dict[bytes, bytes] = {}
        self.in_order = SortedList()
        self.read_ahead_at = 0
        """The cluster time of the last count that has read ahead."""


class ExpiryIndex:
    """The `RowIndex` of an object's rows, with a tally for each table that has been counted, and the gaps of scans.

    A tally is taken out while it changes. If the stack or the memory then runs out, it is lost rather than wrong.
    """

    def __init__(self) -> None:
        self._tallies: dict[bytes, _Tally] = {}
        self.counting = threading.Lock()
        """Held during a count, because a command may read its tables from several threads."""
        self.progress = 0
        """The number of full pages of due rows that were read. If it has grown, an aborted count was not in vain."""
        self.gaps: dict[bool, Gaps] = {}
        """The gaps that commands (True) and reads (False) have found since the sweeps last caught up.

        They are kept apart because a read's time may be ahead of the next command's, which then could not use them.
        """

    def note(self, key: bytes, value: bytes) -> None:
        if self.gaps and value:
            for gaps in self.gaps.values():
                gaps.exclude(key)
        prefix = key[: key.find(0) + 1]
        if tally := self._tallies.pop(prefix, None):
            if key in tally.by_key:
                tally.in_order.remove(tally.by_key.pop(key))
            due = value[DUE_TIME_IN_ROW]
            if due > NEVER and due + key < tally.position:
                tally.by_key[key] = expiry = value[EXPIRY_IN_ROW]
                tally.in_order.add(expiry)
            self._tallies[prefix] = tally

    def count_expired(self, tables: ReadTables, prefix: bytes, time: int) -> int:
        """Return the number of the table's stored rows that have expired at `time`, which may also go backward."""
        tally = self._tallies.get(prefix) or self._tallies.setdefault(prefix, _Tally())
        # A row never expires before it is due, so the rows beyond this key are alive.
        not_due = NUMBER.pack(time + 1)
        while tally.position < not_due:
            self._read_page(tables, prefix, not_due)
            self.progress += tally.position < not_due
        return int(tally.in_order.bisect_left(not_due))

    def read_ahead(self, tables: ReadTables, prefix: bytes, time: int) -> None:
        """After a count, read one page of the rows that will be due soon. A command's further counts read none."""
        tally = self._tallies[prefix]
        stop = NUMBER.pack(time + READ_AHEAD_MS)
        if tally.read_ahead_at < time and tally.position < stop:
            tally.read_ahead_at = time
            self._read_page(tables, prefix, stop)

    def _read_page(self, tables: ReadTables, prefix: bytes, stop: bytes) -> None:
        """Move the tally's position toward `stop`, which must not be below it."""
        page = [key for key, _ in tables.scan(EXPIRY, self._tallies[prefix].position, stop, PAGE_ROWS)]
        keys = [each[NUMBER.size :] for each in page if each.startswith(prefix, NUMBER.size)]
        expiries = {key: (tables.get(ROWS, key) or NEVER)[EXPIRY_IN_ROW] for key in keys}
        tally = self._tallies.pop(prefix)
        tally.by_key.update(expiries)
        tally.in_order.update(expiries.values())
        tally.position = _next_position(page[-1], prefix) if len(page) == PAGE_ROWS else stop
        self._tallies[prefix] = tally


def _next_position(last: bytes, prefix: bytes) -> bytes:
    """Return where a scan of the `expiry` table continues. It skips other tables' rows with the same due time."""
    if last.startswith(prefix, NUMBER.size):
        return last + b"\0"
    own_rows = last[: NUMBER.size] + prefix
    return own_rows if last < own_rows else NUMBER.pack(NUMBER.unpack_from(last)[0] + 1)
