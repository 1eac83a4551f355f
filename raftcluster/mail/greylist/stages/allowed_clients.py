"""A cache of the clients that this node believes to be allowed, read incrementally from the table `allowed`.

A check that is sent to the cluster carries the flag `CLIENT` only if its client is in this cache. The flag makes the
state machine look up the client. The state machine has the final say, so a stale entry is harmless, and is dropped
after the check. A client that is missing from the cache is greylisted as usual. Checks trigger the reads of the table,
at most once a second.
"""

import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.brief_reads import BriefReads
from raftcluster.mail.greylist.machine.check import CLIENT, FLAGS_AT, HASHED, HEAD, SERVED
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord, client_key, read_allowed
from raftcluster.mail.greylist.machine.machine import read_settings
from raftcluster.mail.greylist.machine.rules import KEY_BYTES, network_in
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE

LOOK_SECONDS: Final = 1.0
"""Minimum interval between the table reads that checks trigger.

The table is reread after a check is answered, if it may have changed.
"""
LATE_SECONDS: Final = 3.0
"""Age at which a stale cache is refreshed before a check is submitted, instead of after it is answered."""


class AllowedClients:
    """The keys of the clients that this node believes to be allowed. May be used from any thread."""

    def __init__(self, host: Host, machine: str, brief_reads: BriefReads) -> None:
        self._brief_reads = brief_reads
        self._host = host
        self._machine = machine
        # Never held while waiting for the tick thread.
        self._lock = threading.RLock()  # Reentrant: a signal handler may make a nested call.
        self.keys: set[bytes] = set()
        """Keys of the clients that are believed to be allowed."""
        # Sequence number of the last key that was read.
        self._last_sequence = 0
        self._is_stale = True
        # Earliest `time.monotonic()` at which the table may be read again.
        self._next_read_at = -LATE_SECONDS
        host.on_apply(machine, self._on_apply)

    @property
    def late(self) -> bool:
        """True if the cache is stale and at least `LATE_SECONDS` old, so it must be refreshed before the next check."""
        return self._is_stale and time.monotonic() >= self._next_read_at + LATE_SECONDS - LOOK_SECONDS

    def refresh(self) -> None:
        """Read the keys added since the last refresh, page by page. Waits for the tick thread."""
        self._is_stale = False
        self._next_read_at = time.monotonic() + LOOK_SECONDS
        more = True
        while more:
            reached = self._last_sequence
            try:
                keys, last = self._brief_reads.run(partial(self._read_page, reached))
            except CANNOT_DECIDE:
                self._is_stale = True
                return
            with self._lock:
                if self._last_sequence == reached:  # Otherwise another thread has read the same page.
                    self.keys.update(keys)
                    self._last_sequence = last
            more = len(keys) == limits.SCAN_ROWS

    def _read_page(self, after: int, deadline: float) -> tuple[list[bytes], int]:
        """Return the next page of keys after sequence number `after`, and the sequence number of the last one."""
        return self._host.query(
            self._machine, lambda tables, _: read_allowed(tables, after, limits.SCAN_ROWS), deadline=deadline
        )

    def allow(self, network: bytes) -> bool:
        return bool(self.keys) and client_key(network) in self.keys

    def note_results(self, commands: Sequence[bytes], results: Sequence[Value]) -> None:
        """Drop the clients that the state machine no longer allows, and read new ones if a refresh is due.

        Called on the tick thread, so the reads do not block.
        """
        if self.keys:
            for command, result in zip(commands, results, strict=True):
                if command[FLAGS_AT] & CLIENT and type(result) is bytes and result[0] != SERVED:
                    self._drop_unless_allowed(_client_key_in(command))
        if self._is_stale and time.monotonic() >= self._next_read_at:
            self.refresh()

    def _drop_unless_allowed(self, key: bytes) -> None:
        """Drop a client that a check did not treat as allowed, if the tables confirm that it is not.

        The result alone proves nothing: a repeated check gets the result of the original, which may be older than the
        client's status. A client that is dropped by mistake stays out, because `refresh` reads only newer keys.
        """

        def is_allowed(tables: ReadTables, now: int) -> bool:
            row = tables.get(CLIENTS, key)
            return row is not None and ClientRecord.unpack(row).is_allowed(now, read_settings(tables).auto_allow)

        with suppress(*CANNOT_DECIDE):  # A stale entry is harmless.
            if not self._brief_reads.run(lambda limit: self._host.query(self._machine, is_allowed, deadline=limit)):
                with self._lock:
                    self.keys.discard(key)

    def _on_apply(self, index: int) -> None:
        self._is_stale = True


def _client_key_in(command: bytes) -> bytes:
    rest = command[HEAD.size :]
    return rest[:KEY_BYTES] if command[FLAGS_AT] & HASHED else client_key(network_in(rest))
