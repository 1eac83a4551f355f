"""Keeps a node's index of the lists up to date, without making checks wait for long.

Indexing the largest lists takes about a second, and compiling their regular expressions takes more than ten. The work
is therefore divided as follows:

1. The indexer's thread builds a new index after a change, whether or not there are checks. It then rests, so that a
   series of changes shares its builds.
2. A check that finds the index stale rebuilds it inline if that is cheap: if the files are small, or have not
   changed. Otherwise it waits briefly for the thread, and then continues with the previous index.
3. A call that changes the lists builds the index before it returns, unless that is cheap enough to leave to a check.
   Either way, the next check on that node sees the change.
4. After a start or a long absence, the previous index is *outdated*: it would give wrong verdicts. Checks then get
   `NOT_READY` until the new one is built, and are answered according to the setting `on_unavailable`.
"""

import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.errors import Unavailable
from raftcluster.extension import TickHost
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from raftcluster.internal.host import Consistency
from raftcluster.internal.own_state import reading_own_state
from raftcluster.internal.throttling.duty_cycle import rest_after
from raftcluster.internal.waiting import steps
from raftcluster.internal.waiting.flags import Flag
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.brief_reads import BRIEF_READ_SECONDS, BriefReads
from raftcluster.mail.greylist.lists import file_tables, machine
from raftcluster.mail.greylist.lists.expressions import ExpressionSet
from raftcluster.mail.greylist.lists.file_tables import ListFile
from raftcluster.mail.greylist.lists.index import KeyedEntries, ListIndex, Ruling, TableKey
from raftcluster.mail.greylist.lists.machine import NAME
from raftcluster.mail.greylist.lists.rules import ListEntry, ListQuery, normal_name
from raftcluster.mail.greylist.local.clock import ClockReading, LocalClock
from raftcluster.mail.greylist.machine.rules import normal_recipient, normal_sender
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE

CLOCK_SECONDS: Final = 60.0
"""Maximum interval between reads of the cluster time while any entry has a lifetime.

In this interval, the node's clock and the cluster's drift apart by at most 3 s (`limits.CLOCK_SLEW`).
"""
RETRY_SECONDS: Final = 1.0
"""Delay before the lists are read again after a read that failed, or that had to guess the cluster time."""
BRIEF_FILE_ENTRIES: Final = 10_000
"""Maximum total number of file entries for which a check builds the index inline after a file has changed."""
BRIEF_EXPRESSIONS: Final = 100
"""Maximum number of new regular expressions of one kind that a check compiles inline."""
OUTDATED_SECONDS: Final = 60.0
"""An index that lacks a change older than this is outdated, and must not be used for checks.

The age of the change is measured when the node learns of it.
"""
OUTDATED_WAIT_SECONDS: Final = 1.0
"""How long checks wait for an outdated index to be replaced. Short enough to leave time for their decision."""
THREAD_SHARE: Final = 0.25
"""Target fraction of the time that the indexer's thread works during a series of changes.

The actual fraction may be higher, because the thread never pauses for more than `LONGEST_REST_SECONDS`.
"""
LONGEST_REST_SECONDS: Final = 1.0
SHORTEST_REST_SECONDS: Final = 0.1
"""Pause after even the cheapest build, which also has the tick thread read all entries."""

NOT_READY: Final = ListIndex.of((), 0)
"""Sentinel returned instead of an outdated index. No verdict may be based on it."""


class Contents(NamedTuple):
    """The lists at one revision."""

    revision: int
    entries: list[ListEntry]
    """The individually added entries, including expired ones."""
    files: dict[ListFile, KeyedEntries]
    of_files: KeyedEntries
    """The merged entries of all files, reused by every index until a file changes."""
    lookup: ListIndex
    delimiters: str = ""
    is_guess: bool = False
    """Whether the entries' expiry was evaluated with a guess at the cluster time. See `local.clock`."""

    def is_current(self, revision: int, reading: ClockReading, delimiters: str) -> bool:
        if (self.is_guess and not reading.is_guess) or self.delimiters != delimiters:
            return False
        return self.revision >= revision and (self.lookup.expires is None or reading.now < self.lookup.expires)


class _Stored(NamedTuple):
    """The result of one read of the tables."""

    revision: int
    reading: ClockReading
    parts: dict[ListFile, list[bytes]]
    """The packed parts of each file. Empty for a file that is already indexed."""


class _Handover(NamedTuple):
    """An index build that a check has handed over to the indexer's thread."""

    until: float
    """The `time.monotonic()` deadline after which checks stop waiting for the build."""
    done: Flag


class _TooMuchWork(Exception):
    """Raised when building the index would take too long for a check to do it inline."""


class ListIndexer(Background):
    """Maintains one node's index. Thread-safe. Until `start` is called, checks build every index inline."""

    def __init__(self, host: TickHost, brief_reads: BriefReads, clock: LocalClock) -> None:
        super().__init__("lists", postpone_seconds=RETRY_SECONDS)
        self.clock = clock
        self.speak = True
        """False if the lists are known to be empty."""
        self._host = host
        self._brief_reads = brief_reads
        self._is_tick_thread = host.is_tick_thread
        self._has_data = host.has_data
        # Both locks are reentrant, because a signal handler may call in during a call.
        self._lock = threading.RLock()  # Held only briefly, because the tick thread also runs checks.
        self._building = threading.RLock()  # Keeps threads from duplicating a long build. Checks skip it.
        self._contents = Contents(-1, [], {}, KeyedEntries(()), ListIndex.of((), 0))
        self._delimiters = ""
        # Each change replaces the token `_applied`. The index is current while `_indexed` is the same object.
        self._applied = object()
        self._indexed = object()
        self._min_revision = -1  # An index of an earlier revision is outdated.
        self._own_revision = -1  # This node's latest change whose call has returned.
        self._handover: _Handover | None = None
        self._retry_at = 0.0
        self._expiry_check_at: float | None = None
        host.on_apply(NAME, lambda index: self._mark_stale())

    # ---- For checks

    def index(self) -> ListIndex:
        """Return the index for a check, or `NOT_READY`. Blocks only briefly, and only if a refresh is `due`."""
        if not self._has_data():
            return NOT_READY
        if self.speak and self.due:
            self.refresh()
            if self._is_outdated() and self._handover is None and self.due:  # More changes arrived meanwhile.
                self.refresh()
        contents = self._contents
        return contents.lookup if contents.revision >= self._min_revision else NOT_READY

    @property
    def due(self) -> bool:
        """Whether the index may be stale, so that `refresh` should be called."""
        if self._indexed is not self._applied:
            return time.monotonic() >= self._retry_at
        return self._expiry_check_at is not None and time.monotonic() >= self._expiry_check_at

    def refresh(self) -> None:
        """Index the entries currently in force. If that fails or takes too long, the previous index stays in use."""
        handover = self._update_or_hand_over()
        if handover is not None and (left := handover.until - time.monotonic()) > 0 and not self._is_tick_thread():
            handover.done.wait(left)

    def _update_or_hand_over(self) -> _Handover | None:
        if self._handover is None:
            try:
                self._brief_reads.run(partial(self._update, is_brief=self._thread is not None))
            except CANNOT_DECIDE:
                self._retry_at = time.monotonic() + RETRY_SECONDS
            except _TooMuchWork:
                self._hand_over()
        return self._handover

    def _hand_over(self) -> None:
        self._min_revision = max(self._min_revision, self._own_revision)
        seconds = OUTDATED_WAIT_SECONDS if self._is_outdated() else BRIEF_READ_SECONDS
        with self._lock:
            self._handover = self._handover or _Handover(time.monotonic() + seconds, Flag())
        self.wake()

    def _is_outdated(self) -> bool:
        return self._contents.revision < self._min_revision

    # ---- For callers that may wait

    def read(self, consistency: Consistency = "local") -> tuple[Contents, int]:
        """Return the current lists and the current time. Raises `Unavailable` if they cannot be read."""
        return self._read(limits.CALL_SECONDS, consistency, is_brief=False)

    def wait_ready(self, seconds: float) -> None:
        """Wait at most `seconds` until checks can use the lists."""
        end = time.monotonic() + seconds
        while self.due and (handover := self._update_or_hand_over()) is not None and self._is_outdated():
            if (left := end - time.monotonic()) <= 0 or self._closed.is_set():
                return
            handover.done.wait(min(left, RETRY_SECONDS))

    @steps.stepwise
    async def note_own_change(self, revision: int, *, may_be_large: bool) -> None:
        """Make sure that the next check sees a change that this node has just committed."""
        self._mark_stale()  # The result of a command may come before the notification.
        if may_be_large or self._handover is not None:
            with suppress(*CANNOT_DECIDE):  # The change is committed regardless.
                await steps.call(self._update, limits.CALL_SECONDS, is_brief=False, is_ahead=True)
        self._own_revision = max(self._own_revision, revision)

    def use_delimiters(self, delimiters: str) -> None:
        """Set the characters that start a recipient's extension, in addition to `+`."""
        if delimiters != self._delimiters:
            self._delimiters = delimiters
            self._mark_stale()

    def read_entries(self, deadline: float = limits.CALL_SECONDS) -> list[ListEntry]:
        """Return the individually added entries. Raises `Unavailable` if they cannot be read."""
        found: list[ListEntry] = []
        after = b""

        def read(tables: ReadTables, now: int) -> tuple[list[ListEntry], bytes]:
            return machine.read_entries(tables, after, limits.SCAN_ROWS)

        while True:
            page, after = self._host.query(NAME, read, deadline=deadline)
            found += page
            if len(page) < limits.SCAN_ROWS:
                return found

    # ---- Building

    def _mark_stale(self) -> None:
        self._applied = object()
        self.speak = True
        self.wake()

    def _step(self) -> float:
        began = time.thread_time()
        with reading_own_state():
            self._update(limits.CALL_SECONDS, is_brief=False, is_ahead=True)
        rest = rest_after(time.thread_time() - began, THREAD_SHARE, LONGEST_REST_SECONDS)
        self._closed.wait(max(rest, SHORTEST_REST_SECONDS))
        return UNTIL_WOKEN

    def _update(self, deadline: float, *, is_brief: bool, is_ahead: bool = False) -> None:
        """Bring the index up to date, and schedule the next test for expired entries.

        `is_ahead` is True if the index is built in advance rather than for a check. If any entry has a lifetime, the
        first check that uses the index then reads the cluster time again. The reason is that cluster time may jump
        between the build and the check, for example in an application's tests.
        """
        applied = self._applied  # Taken before the read, so that a change during it is not lost.
        _, now = self._read(deadline, "local", is_brief=is_brief)
        with self._lock:
            index = self._contents.lookup
            self._indexed = applied
            left = None if index.expires is None else min((index.expires - now) / 1000, CLOCK_SECONDS)
            if self._contents.is_guess:
                left = RETRY_SECONDS
            if left is not None and is_ahead:
                left = 0.0
            self._expiry_check_at = None if left is None else time.monotonic() + left
            self.speak = not index.empty or self._contents.is_guess
            if applied is not self._applied:  # Checked last, so that a change between the two lines is not lost.
                self.speak = True
            if self._handover is not None:
                self._handover.done.set()
                self._handover = None

    def _read(self, deadline: float, consistency: Consistency, *, is_brief: bool) -> tuple[Contents, int]:
        """Return the lists and the current time. With `is_brief`, this may raise `_TooMuchWork`."""
        known = self._contents
        stored = self._host.query(
            NAME, partial(self._read_stored, known, is_brief), consistency=consistency, deadline=deadline
        )
        if stored is None:
            raise _TooMuchWork
        if not self._needs_build(stored):
            return self._contents, stored.reading.now
        entries = self.read_entries(deadline)
        if is_brief or self._is_tick_thread():
            self._build(known, stored, entries, _abort_if_too_many if is_brief else self._abort_if_closed)
        else:
            with self._building:
                if self._needs_build(stored):  # Another thread may have been faster.
                    self._build(known, stored, entries, self._abort_if_closed)
        return self._contents, stored.reading.now

    def _read_stored(self, known: Contents, is_brief: bool, tables: ReadTables, now: int) -> _Stored | None:
        """Read the tables, on the tick thread. Return None if `is_brief` is set and large lists need indexing."""
        revision, reading = machine.read_revision(tables), self.clock.read(now)
        if known.is_current(revision, reading, self._delimiters):
            return _Stored(revision, reading, {file: [] for file in known.files})
        if not self._is_outdated() and _is_far_behind(self._contents.revision, revision, tables, reading.now):
            self._min_revision = revision
        files = file_tables.read_files(tables)
        if is_brief and _is_large(files) and known.files.keys() != set(files):
            return None
        parts = {file: [] if file in known.files else file_tables.read_parts(tables, file.version) for file in files}
        return _Stored(revision, reading, parts)

    def _needs_build(self, stored: _Stored) -> bool:
        contents = self._contents
        is_newer = contents.revision > stored.revision
        return not is_newer and not contents.is_current(stored.revision, stored.reading, self._delimiters)

    def _build(
        self, known: Contents, stored: _Stored, entries: list[ListEntry], before_compiling: Callable[[int], None]
    ) -> None:
        """Build and publish an index, reusing the files and expressions that have not changed."""
        latest, delimiters = self._contents, self._delimiters
        indexed = known.files | latest.files
        files = {file: indexed.get(file) or KeyedEntries.from_file(file, parts) for file, parts in stored.parts.items()}
        of_files = latest.of_files if files == latest.files else KeyedEntries.merged([*files.values()])

        def compile_set(key: TableKey, patterns: Collection[str]) -> ExpressionSet:
            return ExpressionSet(patterns, latest.lookup.expression_sets.get(key), before_compiling)

        index = ListIndex(entries, stored.reading.now, [of_files], delimiters, compile_set)
        is_guess = stored.reading.is_guess and any(entry.expires is not None for entry in entries)
        with self._lock:
            if self._needs_build(stored):
                self._contents = Contents(stored.revision, entries, files, of_files, index, delimiters, is_guess)

    def _abort_if_closed(self, expressions: int) -> None:
        if self._closed.is_set():
            raise Unavailable("the node is stopping", subject="greylist lists", remedy="try another node")

    def ruling(
        self,
        client: str,
        client_name: str | None,
        sender: str | bytes,
        recipient: str | bytes,
        opted_in_only: bool,
        consistency: Consistency = "local",
    ) -> Ruling:
        """Look up a mail in the lists. This first reads the tables with the given consistency."""
        contents, _ = self.read(consistency)
        query = ListQuery(client, normal_name(client_name), normal_sender(sender), normal_recipient(recipient))
        return contents.lookup.rule(query, opted_in_only)


def _abort_if_too_many(expressions: int) -> None:
    if expressions > BRIEF_EXPRESSIONS:
        raise _TooMuchWork


def _is_large(files: Collection[ListFile]) -> bool:
    return sum(file.entries for file in files) > BRIEF_FILE_ENTRIES


def _is_far_behind(indexed: int, stored: int, tables: ReadTables, now: int) -> bool:
    """Return True if an index at revision `indexed` is missing more than just recent changes."""
    if indexed < 0 or (indexed == 0 and stored > 1):  # The node has just started, or just joined.
        return stored > 0
    missing = machine.read_changes(tables, indexed, 1)
    return bool(missing) and now - missing[0].time > 1000 * OUTDATED_SECONDS
