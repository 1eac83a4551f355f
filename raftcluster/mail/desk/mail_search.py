"""One search for mail that has had to wait. It reads the members' mail logs, newest first, and then all records.

A mail may be deferred at one host and pass at another. So an entry counts only when all logs are read back to its time,
and the node keeps what it has found between the requests of a search. A node that does not know a search, as behind a
load balancer, reads the logs itself and gives the same rows.
"""

from __future__ import annotations

import math
import random
import secrets
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.desk.answers import Row
from raftcluster.mail.desk.history import FoundRecord, History
from raftcluster.mail.desk.recent import RecentMail
from raftcluster.mail.desk.waiting import WaitingMail
from raftcluster.mail.greylist.machine.rules import KEY_BYTES, key_of
from raftcluster.mail.maillog.backwards import END
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.waits import envelope_of

DESK_SEARCHES: Final = 16
"""A node keeps this many unfinished searches. One that was dropped reads the logs again when it goes on."""
DESK_ENTRIES: Final = 10_000
"""A search keeps this many entries of the logs, and as many records of mail that has passed."""
DESK_LATE_ROUNDS: Final = 2
"""A search does without the log of a member that is late this often in a row."""

_ID_BYTES: Final = 8
_CURSOR: Final = Struct(f">{KEY_BYTES}s{_ID_BYTES}sB")
_TABLE_START: Final = (256).to_bytes(KEY_BYTES)
"""No hash is this small. Release 0.5 would take a smaller number for a place in the logs."""


class SearchCursor(NamedTuple):
    """The place at which a search goes on. It begins with a key, so a node of an older release scans on from there."""

    key: bytes
    search_id: bytes
    answers: int
    """The number of answers that the page has got, modulo 256."""

    @classmethod
    def parse(cls, text: str) -> SearchCursor:
        """Return the cursor in this text. An empty text, or the cursor of an older release, gets a new id."""
        try:
            packed = bytes.fromhex(text)
        except ValueError:
            raise Rejected(f"{text!r:.80} is no place in a search", subject="after") from None
        if len(packed) == _CURSOR.size and packed >= _TABLE_START:
            return cls(*_CURSOR.unpack(packed))
        return cls(max(packed[:KEY_BYTES], _TABLE_START), secrets.token_bytes(_ID_BYTES), 0)

    def text(self) -> str:
        return _CURSOR.pack(*self).hex()


class MailSearch:
    """What a search has found so far. One thread at a time uses it.

    Its steps return the rows that are new or have changed. A row with only `mail` and `time` withdraws an earlier one.
    """

    def __init__(self, words: AddressSearch, recent: RecentMail, waiting: WaitingMail) -> None:
        self.words = words
        self.answers = 0
        """The number in the last cursor that this node has given out."""
        self.without_log = set[str]()
        """The names of the members whose logs could not be read."""
        self.is_cut_short = False
        """True if the logs have more than `DESK_ENTRIES` entries that fit."""
        self.rows: defaultdict[bytes, list[Row]] = defaultdict(list)
        """The rows that were given, by envelope."""
        self._recent = recent
        self._waiting = waiting
        self._stops = dict.fromkeys(recent.members(), END)
        """The position in each unfinished log, by the name of its member."""
        self._read_since = dict.fromkeys(self._stops, math.inf)
        self._late_rounds = Counter[str]()
        self._pending: list[MailLogEntry] = []
        """Some log is not yet read back to the time of these entries."""
        self._histories: defaultdict[bytes, History] = defaultdict(History)
        self._entry_count = 0
        self._passed_count = 0

    @property
    def is_in_logs(self) -> bool:
        return bool(self._stops)

    def read_logs(self) -> list[Row]:
        """Ask the members for the next part of their logs."""
        rows = self.add_records(self._waiting.find(self._ask_members()).values())
        horizon = max((self._read_since[name] for name in self._stops if name not in self.without_log), default=0.0)
        entries = [entry for entry in self._pending if entry.time >= horizon]
        self._pending = [entry for entry in self._pending if entry.time < horizon]
        if self._stops and self._entry_count >= DESK_ENTRIES:
            self.is_cut_short = True
            self._stops.clear()
        for entry in entries:
            self._histories[_envelope(entry)].entries.append(entry)
        return rows + self._changed_rows(map(_envelope, entries))

    def add_records(self, records: Iterable[FoundRecord | None]) -> list[Row]:
        """Take in records that fit the search."""
        envelopes = []
        for found in filter(None, records):
            envelope = _envelope(found.last_attempt())
            self._passed_count += found.has_passed
            if not found.has_passed or envelope in self._histories or self._passed_count <= DESK_ENTRIES:
                self._histories[envelope].records[key_of(found.record.triplet)] = found
                envelopes.append(envelope)
        return self._changed_rows(envelopes)

    def _ask_members(self) -> list[bytes]:
        """Collect the members' entries, and return the keys that members of release 0.5 give in their place."""
        steps = self._recent.ask_all(self.words, self._stops)
        keys = []
        for name in list(self._stops):
            self._late_rounds[name] = 0 if name in steps else self._late_rounds[name] + 1
            if 0 < self._late_rounds[name] < DESK_LATE_ROUNDS:
                continue
            step = steps.get(name)
            if step is None or step.entries is None:
                self.without_log.add(name)
                keys += step.keys if step else []
            else:
                self._pending += step.entries
                self._entry_count += len(step.entries)
                self._read_since[name] = min(self._read_since[name], step.since)
            if step and step.next:
                self._stops[name] = step.next
            else:
                del self._stops[name]
        return keys

    def _changed_rows(self, envelopes: Iterable[bytes]) -> list[Row]:
        histories = {envelope: self._histories[envelope] for envelope in envelopes}
        changed = []
        for envelope, found in self._waiting.rows(histories, max(self._read_since.values(), default=0.0)):
            given = self.rows[envelope]
            rows: list[Row] = [{"mail": _mail_id(envelope, number), **row} for number, row in enumerate(found)]
            rows += [{"mail": row["mail"], "time": row["time"]} for row in given[len(rows) :]]
            changed += [row for row in rows if row not in given]
            self.rows[envelope] = rows
        return changed


class UnfinishedSearches:
    """Keeps searches between their requests. Any thread may call it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._searches: dict[tuple[bytes, str], MailSearch] = {}

    def take(self, cursor: SearchCursor, text: str) -> MailSearch | None:
        """Remove and return a search, so that only the caller uses it."""
        with self._lock:
            return self._searches.pop((cursor.search_id, text), None)

    def keep(self, cursor: SearchCursor, text: str, search: MailSearch) -> None:
        with self._lock:
            if len(self._searches) >= DESK_SEARCHES:
                # If the oldest gave way, searches that take turns would each be dropped just before their turn.
                del self._searches[random.choice(list(self._searches))]
            self._searches[cursor.search_id, text] = search


def _envelope(entry: MailLogEntry) -> bytes:
    return b"\0".join(envelope_of(entry))


def _mail_id(envelope: bytes, number: int) -> str:
    """Return the id of an envelope's mail. The newest has the number 0, and the id that older releases give it."""
    return key_of(envelope + bytes(number)).hex()
