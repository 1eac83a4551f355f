"""A member's side of a verification: take an image of its tables at an agreed entry, digest it, and find damage.

That log entry is identified by a random *mark*. The tick thread takes the image when it applies the entry, which costs
as much as copying a dictionary. The thread that answers then computes the digests, has each row inspected by its state
machine, and checks the row counts and the log's checksums. It works in small pieces with pauses in between, so it uses
at most `VERIFY_SHARE` of a core, and the tick thread waits for at most one piece.
"""

__lazy_modules__ = ["raftcluster.storage.digest", "raftcluster.verification.answer"]

import hashlib
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import groupby
from operator import itemgetter
from queue import Empty, SimpleQueue
from typing import Final

from raftcluster.codec import Value
from raftcluster.consensus.chosen_results import inspect_row
from raftcluster.consensus.comparable_rows import comparable
from raftcluster.consensus.operations import Ring
from raftcluster.errors import RaftclusterError, StorageFailed, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.throttling.duty_cycle import rest_after
from raftcluster.machine import Inspectable, StateMachine
from raftcluster.storage.digest import Ranges
from raftcluster.storage.image import Image
from raftcluster.storage.ports import Entry, Log, Row
from raftcluster.verification.answer import LOG, ROW_DIGEST_BYTES, TABLES, KeyRange, Trouble

VERIFY_SHARE: Final = 0.5
"""Fraction of one CPU core that checking the tables may use."""
VERIFY_PROBLEMS: Final = 100
"""Maximum number of problems, such as damaged rows, that a node lists. The rest are only counted."""


Inspect = Callable[[str, bytes, bytes], None]
"""A row inspector. It takes the table's name (without the machine), key and value, and raises for an invalid row."""
Form = Callable[[str, list[Row]], list[Row]]
"""A function that returns rows of the named table in the form in which they are compared."""
type _Box = SimpleQueue[tuple[Image, Form] | RaftclusterError]

MARK_BYTES: Final = 16
MARK_SECONDS: Final = 30.0
"""How long to wait for this node to apply the mark's log entry, at which the tables are compared."""
PIECE_SECONDS: Final = 1.0
"""Time after which a frame is sent even though it is not full, as a sign of progress.

While a check waits for the mark, this is also the interval at which it tests whether the node is closing.
"""
PIECE_RANGES: Final = 1_024
_CREDIT_SECONDS: Final = 0.01
"""Maximum oversleep that the throttle makes up for.

If a pause lasts too long, later pauses are shortened by at most this many seconds in total.
"""
_TEXT_CHARACTERS: Final = 200


class TableChecker:
    """Checks this node's tables. The tick thread calls `on_applied`, and any thread may call `check`."""

    def __init__(
        self,
        entry: Callable[[int], Entry | None],
        image: Callable[[int], Image],
        log: Log,
        inspectors: Mapping[str, Inspect],
        rest: Callable[[float], None],
        has_consistent_results: Callable[[], bool],
    ) -> None:
        """Prepare the checker.

        Args:
            entry, image: Return the log entry, or an image of the tables, at a log index. Called on the tick thread.
            inspectors: The row inspector of each state machine, by machine name.
            rest: Sleeps for the given number of seconds, and raises `Unavailable` when the node closes.
            has_consistent_results: Returns whether all members compare `comparable` rows. Called on the tick thread.
        """
        self._has_consistent_results = has_consistent_results
        self._entry = entry
        self._image = image
        self._log = log
        self._inspectors = inspectors
        self._sleep = rest
        self._armed: dict[bytes, _Box] = {}

    def on_applied(self, index: int) -> None:
        """Take an image if the entry just applied at `index` contains a mark that a check is waiting for."""
        if not self._armed:
            return
        entry = self._entry(index)
        for mark in list(self._armed):
            if entry is not None and mark in entry[0]:  # The mark's 16 random bytes occur nowhere else.
                box = self._armed.pop(mark, None)
                if box is None:  # The check has ended in the meantime.
                    continue
                try:
                    box.put((self._image(index), comparable if self._has_consistent_results() else _as_stored))
                except RaftclusterError as error:
                    box.put(error)

    def check(self, mark: bytes, wanted: Sequence[KeyRange] | None, seconds: float = MARK_SECONDS) -> Generator[Value]:
        """Yield the frames of an answer, as described in `answer`.

        The mark must not be proposed until the first frame has been yielded. If `wanted` is given, the answer contains
        only the rows of those ranges.

        Raises:
            Unavailable: The mark is not applied within `seconds`, or the node closes.
        """
        box: _Box = SimpleQueue()
        self._armed[mark] = box
        try:
            yield {"armed": True}
            image, form = self._wait(box, time.monotonic() + seconds)
        finally:
            self._armed.pop(mark, None)  # A late image is freed along with its box.
        with closing(image):
            yield {"index": image.index}
            if wanted is None:
                yield from check_image(image, self._log.scrub, self._inspectors, self._sleep, form)
            else:
                yield from _wanted_rows(image, wanted, self._sleep, form)

    def _wait(self, box: _Box, end: float) -> tuple[Image, Form]:
        while (left := end - time.monotonic()) > 0:
            self._sleep(0.0)
            try:
                found = box.get(timeout=min(left, PIECE_SECONDS))
            except Empty:
                continue
            if isinstance(found, RaftclusterError):
                raise found
            return found
        raise Unavailable(
            "it did not apply the log entry at which the tables are compared",
            remedy="check how far behind it is: `raftcluster status`",
        )


def inspectors(machines: Sequence[StateMachine]) -> dict[str, Inspect]:
    """Return the row inspectors by machine name, including the engine's own."""
    found = {machine.name: machine.inspect for machine in machines if isinstance(machine, Inspectable)}
    return {**found, Ring.MACHINE: inspect_row}


def _as_stored(table: str, rows: list[Row]) -> list[Row]:
    return rows


def check_image(
    image: Image,
    scrub_log: Callable[[], int],
    inspectors: Mapping[str, Inspect],
    rest: Callable[[float], None],
    form: Form = _as_stored,
) -> Iterator[Value]:
    """Check the tables in `image` and the log, and yield the frames of the answer that follow its `index` frame.

    These frames contain the digests of all tables, and then the damage that was found. Consumes the image.
    """
    damage = _Damage()
    table = ""
    last = b""
    try:
        for table, chunks in groupby(_paced(image, rest), itemgetter(0)):
            ranges = Ranges()
            found = list[Value]()
            sent_at = time.monotonic()
            try:
                for _, rows in chunks:
                    last = rows[-1][0]
                    found += map(list, ranges.add(form(table, rows)))
                    _inspect(table, rows, inspectors, damage)
                    if len(found) >= PIECE_RANGES or (found and time.monotonic() > sent_at + PIECE_SECONDS):
                        yield {"table": table, "ranges": found}
                        found = []
                        sent_at = time.monotonic()
            except StorageFailed:
                if found:
                    yield {"table": table, "ranges": found}
                raise
            yield {"table": table, "ranges": [*found, list(ranges.end())]}
    except StorageFailed as error:
        damage.add(TABLES, last or None, f"unreadable after this row of {table or 'none'}: {error.message}")
    else:
        for table, count in image.counts.items():
            if image.read[table] != count:
                damage.add(table, None, f"{image.read[table]} rows can be read, but the row count is {count}")
    entries = 0
    try:
        entries = scrub_log()
    except StorageFailed as error:
        damage.add(LOG, None, error.message)
    yield {"entries": entries, "troubles": [list(each) for each in damage.problems], "more": damage.more}


def _wanted_rows(
    image: Image, wanted: Sequence[KeyRange], rest: Callable[[float], None], form: Form
) -> Iterator[Value]:
    """Yield answer frames with the key and value digest of the first `VERIFY_ROWS` rows in each `wanted` range."""
    found: list[list[Value]] = [[] for _ in wanted]
    sent_at = time.monotonic()
    for table, rows in _paced(image, rest):
        for each, own in zip(wanted, found, strict=True):
            if each.table == table:
                room = limits.VERIFY_ROWS - len(own)
                own += [[key, row_digest(value)] for key, value in form(table, rows) if each.holds(key)][:room]
        if time.monotonic() > sent_at + PIECE_SECONDS:
            yield {"range": 0, "rows": []}
            sent_at = time.monotonic()
    for number, own in enumerate(found):
        yield {"range": number, "rows": own}
    yield {"entries": 0, "troubles": [], "more": 0}


def row_digest(value: bytes) -> bytes:
    """Return the truncated SHA-256 of a row's value, which is used to compare rows between members."""
    return hashlib.sha256(value).digest()[:ROW_DIGEST_BYTES]


def _paced(image: Image, rest: Callable[[float], None]) -> Iterator[tuple[str, list[Row]]]:
    """Yield the image's chunks, with pauses that limit this thread to `VERIFY_SHARE` of a core.

    Waiting for a core or for the disk counts as a pause, and a pause that took too long shortens the following ones.
    """
    due = time.monotonic()
    used = time.thread_time()
    for chunk in image.chunks():
        yield chunk
        now = time.monotonic()
        work = time.thread_time() - used
        used += work
        due = max(due + work + rest_after(work, VERIFY_SHARE), now - _CREDIT_SECONDS)
        rest(max(0.0, due - now))


def _inspect(table: str, rows: Sequence[Row], inspectors: Mapping[str, Inspect], damage: _Damage) -> None:
    machine, _, name = table.partition(".")
    inspect = inspectors.get(machine)
    if inspect is None:
        return
    for key, value in rows:
        try:
            inspect(name, key, value)
        except Exception as error:  # noqa: BLE001 - a machine may raise anything for an invalid row
            damage.add(table, key, f"invalid row: {error}")


class _Damage:
    """The first `VERIFY_PROBLEMS` problems found, and a count of the rest."""

    def __init__(self) -> None:
        self.problems: list[Trouble] = []
        self.more = 0

    def add(self, where: str, key: bytes | None, text: str) -> None:
        if len(self.problems) < VERIFY_PROBLEMS:
            self.problems.append(Trouble(where, key, text[:_TEXT_CHARACTERS].encode("utf-8", "replace").decode()))
        else:
            self.more += 1
