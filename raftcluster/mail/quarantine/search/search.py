"""The search for held messages, newest first or oldest first.

Every result is freshly read from its record and its header. A call searches for a limited time, and then returns a
cursor for the next call. If the host has an `index`, the search uses it to skip messages that cannot match.
"""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from raftcluster import codec
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.backward_scan import scan_back
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import NAME, STATES, HeldMessage, MessageState
from raftcluster.mail.quarantine.reasons import given_reason, is_kept_by_node, recorded_subject
from raftcluster.mail.quarantine.results import FoundMessage, SearchPage
from raftcluster.mail.quarantine.search.matching import Terms
from raftcluster.mail.quarantine.search.reading import (
    END,
    ForwardStep,
    Heading,
    OpenMessage,
    SearchStep,
    has_whole_header,
    read_beginning,
    read_heading,
    read_records,
    read_states,
    read_states_after,
)
from raftcluster.mail.quarantine.summaries import summary_of
from raftcluster.mail.quarantine.verdict import FilterVerdict, read_verdict

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.search.index import SearchIndex

QUARANTINE_SEARCH_SECONDS: Final = 0.8
"""Time after which a search returns what it has found so far."""
_PAGE_BYTES: Final = MIB // 2
"""Size at which a page ends, so that it fits in a frame."""


class Search:
    """The state of one call to `Quarantine.search`. May be used from any thread except the tick thread."""

    def __init__(self, host: Host, open_message: OpenMessage | None, index: SearchIndex | None, terms: Terms) -> None:
        self._host = host
        self._open = open_message
        self._index = index
        self._terms = terms
        self._recipient_terms = terms._replace(sender="", address="", subject="")
        self._found: list[FoundMessage] = []
        self._size = 0
        self._unread = 0

    def page(self, stop: bytes, limit: int, consistency: Consistency) -> SearchPage:
        """Return up to `limit` matching messages whose ids come before `stop`."""
        span = self._host.query(NAME, _read_span, consistency=consistency)
        end = time.monotonic() + QUARANTINE_SEARCH_SECONDS
        for position in self._examine(stop):
            if position and self._is_page_over(limit, end):
                if span and position > span[0]:
                    return SearchPage(self._found, position.hex(), _progress(position, *span), self._unread)
                break
        return SearchPage(self._found, "", 1.0, self._unread)

    def page_forward(self, after: bytes, limit: int) -> SearchPage:
        """Return up to `limit` matching messages whose ids come after `after`, oldest first."""
        span = self._host.query(NAME, _read_span)
        end = time.monotonic() + QUARANTINE_SEARCH_SECONDS
        for position in self._examine_forward(after):
            if self._is_page_over(limit, end):
                if span and position < span[-1]:
                    return SearchPage(self._found, position.hex(), 1 - _progress(position, *span), self._unread)
                break
        return SearchPage(self._found, "", 1.0, self._unread)

    def _is_page_over(self, limit: int, end: float) -> bool:
        return len(self._found) >= limit or self._size >= _PAGE_BYTES or time.monotonic() >= end

    def _examine(self, stop: bytes) -> Iterator[bytes]:
        """Examine the messages before `stop` in descending order, yielding the id reached so far."""
        complete = self._index if self._index and self._index.catch_up() else None
        while stop:
            step = complete.step(self._terms, stop) if complete else None
            if step is None:
                complete = None
                step = self._walk(stop)
            yield from self._consider_each(step.ids)
            stop = step.start
            yield stop

    def _examine_forward(self, after: bytes) -> Iterator[bytes]:
        """Examine the messages after `after` in ascending order, yielding the id reached so far."""
        complete = self._index if self._index and self._index.catch_up() else None
        while after != END:
            step = complete.step_forward(self._terms, after) if complete else None
            if step is None:
                complete = None
                rows = read_states_after(self._host, after)
                step = ForwardStep(self._candidates(rows), rows[-1][0] if rows else END)
            yield from self._consider_each(step.ids)
            after = step.last
            yield after

    def _walk(self, stop: bytes) -> SearchStep:
        """Scan the next ids directly in the tables, and skip those that are known not to match."""
        rows, start = read_states(self._host, stop)
        return SearchStep(self._candidates(rows), start)

    def _candidates(self, rows: list[tuple[bytes, bytes]]) -> list[bytes]:
        """Return the ids of neighboring rows of the `states` table, without those that are known not to match."""
        ids = [message_id for message_id, row in rows if self._terms.is_in_time(MessageState.of(row).captured)]
        if not (self._index and ids and self._terms.has_text):
            return ids
        unfitting = self._index.unfitting(self._terms, min(ids), max(ids) + b"\0")
        return [message_id for message_id in ids if message_id not in unfitting]

    def _consider_each(self, ids: list[bytes]) -> Iterator[bytes]:
        """Add the messages that match to the page, yielding each id after it was examined."""
        for message_id, message in read_records(self._host, ids):
            if message is not None:
                self._consider(message)
            yield message_id

    def _consider(self, message: HeldMessage) -> None:
        content = message.content
        envelope = message.envelope
        if self._terms.recipient and not self._recipient_terms.found_recipients(envelope, "", ""):
            return  # No need to read the header.
        beginning = read_beginning(self._open, content)
        heading = read_heading(beginning, content)
        numbers = self._terms.found_recipients(envelope, heading.from_header, heading.subject)
        if not numbers:
            self._unread += beginning is None and self._could_match(message)
            return
        found = _described(message, envelope, beginning, heading, numbers)
        self._found.append(found)
        self._size += len(codec.pack(found))

    def _could_match(self, message: HeldMessage) -> bool:
        """Return whether a message with an unreadable header might match the search if the header were available."""
        content = message.content
        subject = self._terms.subject if is_kept_by_node(content) else ""
        known = self._terms._replace(sender="", address="", subject=subject)
        return bool(known.found_recipients(message.envelope, "", recorded_subject(content)))


def describe(message: HeldMessage, open_message: OpenMessage | None) -> FoundMessage:
    """Return a message as a search without terms would report it."""
    beginning = read_beginning(open_message, message.content)
    envelope = message.envelope
    numbers = Terms().found_recipients(envelope, "", "")
    return _described(message, envelope, beginning, read_heading(beginning, message.content), numbers)


def _described(
    message: HeldMessage, envelope: Envelope, beginning: bytes | None, heading: Heading, numbers: list[int]
) -> FoundMessage:
    content = message.content
    verdict = FilterVerdict("", malware=False) if beginning is None else read_verdict(beginning)
    is_known = verdict.malware or (beginning is not None and has_whole_header(beginning, content))
    summary = summary_of(message, envelope, envelope.recipients[numbers[0] - 1])
    why = verdict.why or given_reason(content)
    malware = verdict.malware if is_known else None
    return FoundMessage(*summary, numbers, heading.from_header, heading.subject, why, malware)


def _read_span(tables: ReadTables, now: int) -> list[bytes]:
    """Return the first and the last id, or an empty list if no message is held."""
    return [message_id for message_id, _ in (*tables.scan(STATES, limit=1), *scan_back(tables, STATES, b"", END, 1))]


def _progress(position: bytes, first: bytes, last: bytes) -> float:
    done = int.from_bytes(last) - int.from_bytes(position)
    return max(0.0, done / (int.from_bytes(last) - int.from_bytes(first) + 1))
