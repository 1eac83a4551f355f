"""Reads held messages for a search: their records on the tick thread, and their headers on the caller's thread."""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import BinaryIO, Final, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.internal.host import Host
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.backward_scan import scan_back
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.headers import QUARANTINE_HEADER_BYTES, header_end, read_headers
from raftcluster.mail.quarantine.machine import ID_BYTES, NAME, STATES, Content, HeldMessage, MessageState, read_message
from raftcluster.mail.quarantine.reasons import recorded_subject
from raftcluster.mail.quarantine.rules import UnknownMessage
from raftcluster.mail.text import cut, cut_middle

OpenMessage = Callable[[str], BinaryIO]

END: Final = b"\xff" * (ID_BYTES + 1)
"""A key that sorts after every id."""
STATE_ROWS: Final = 1_000
"""Number of rows of the `states` table per read on the tick thread. These rows are small."""
_RECORDS: Final = 100
"""Maximum number of records per read on the tick thread. A read ends earlier if it reaches `_RECORD_BYTES`."""
_RECORD_BYTES: Final = MIB // 4


class SearchStep(NamedTuple):
    """One step of a search: the candidate messages within a range of ids."""

    ids: list[bytes]
    """The candidates' ids, in descending order."""
    start: bytes
    """The id at which the range starts. Empty if there is no older message."""


class ForwardStep(NamedTuple):
    """One step of a search that begins with the oldest message."""

    ids: list[bytes]
    """The candidates' ids, in ascending order."""
    last: bytes
    """The last id of the range. `END` if there is no newer message."""


class Heading(NamedTuple):
    """The header fields by which a person recognizes a message."""

    from_header: str
    subject: str


def read_states(host: Host, stop: bytes) -> tuple[list[tuple[bytes, bytes]], bytes]:
    """Return the last `STATE_ROWS` ids before `stop` with their packed states, in descending order.

    Also return the start of the range that they cover, which is empty if the scan reached the table's beginning.
    """
    rows = host.query(NAME, lambda tables, now: scan_back(tables, STATES, b"", stop, STATE_ROWS))
    return rows, (rows[-1][0] if len(rows) == STATE_ROWS else b"")


def read_states_after(host: Host, after: bytes) -> list[tuple[bytes, bytes]]:
    """Return the first `STATE_ROWS` ids after `after` with their packed states, in ascending order."""
    return host.query(NAME, lambda tables, now: tables.scan(STATES, after + b"\0", limit=STATE_ROWS))


def read_records(host: Host, ids: Sequence[bytes]) -> Iterator[tuple[bytes, HeldMessage | None]]:
    """Yield each id with its record, or with None if the message is no longer held."""
    position = 0
    while position < len(ids):
        records = host.query(NAME, partial(_read_records, ids[position : position + _RECORDS]))
        yield from records
        position += len(records)


def skip_earlier(tables: ReadTables, after: bytes, since: float) -> tuple[bytes, bool]:
    """Skip up to `STATE_ROWS` messages after the id `after` that were captured before `since`.

    Returns the last id that was skipped (`after` if none was), and whether skipping is finished. It is finished at the
    first message that was captured at or after `since`, or at the end of the table.

    Only the `states` table is read. An id's timestamp is no substitute for the capture time: it can be days older if
    Postfix had to retry.
    """
    rows = tables.scan(STATES, after + b"\0" if after else b"", limit=STATE_ROWS)
    for message_id, row in rows:
        if MessageState.of(row).captured >= since:
            return after, True
        after = message_id
    return after, len(rows) < STATE_ROWS


def read_beginning(open_message: OpenMessage | None, content: Content) -> bytes | None:
    """Return the first `QUARANTINE_HEADER_BYTES` of a message, or None if this host cannot read them.

    A message that fits in that size is checked against its digest, and a mismatch also returns None.
    """
    if open_message is None:
        return None
    try:
        with open_message(content.reference) as file:
            beginning = file.read(QUARANTINE_HEADER_BYTES)
    except OSError, RaftclusterError:
        return None
    if content.size > QUARANTINE_HEADER_BYTES:
        return beginning if len(beginning) == QUARANTINE_HEADER_BYTES else None
    return beginning if hashlib.sha256(beginning).digest() == content.digest else None


def has_whole_header(beginning: bytes, content: Content) -> bool:
    """Return whether `beginning` contains the message's entire header."""
    return len(beginning) == content.size or header_end(beginning) < len(beginning)


def read_heading(beginning: bytes | None, content: Content) -> Heading:
    """Return the From header and the subject of a message.

    `beginning` is None if this host cannot read the message. For mail that arrived through `serve --quarantine`, the
    subject is known even then, because the record stores it.
    """
    if beginning is None:
        return Heading("", recorded_subject(content))
    fields = [(name.lower(), value) for name, value in read_headers(beginning, "from", "subject")]
    authors = ", ".join(value for name, value in fields if name == "from")  # Mail clients differ in which they show.
    subject = next((value for name, value in fields if name == "subject"), "")
    return Heading(cut_middle(authors), cut(subject))


def _read_records(ids: Sequence[bytes], tables: ReadTables, now: int) -> list[tuple[bytes, HeldMessage | None]]:
    records: list[tuple[bytes, HeldMessage | None]] = []
    size = 0
    for message_id in ids:
        try:
            message = read_message(tables, now, message_id)
        except UnknownMessage:
            records.append((message_id, None))
            continue
        records.append((message_id, message))
        size += message.bytes
        if size >= _RECORD_BYTES:
            break
    return records
