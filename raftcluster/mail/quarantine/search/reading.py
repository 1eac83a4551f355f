"""What a search reads of held messages: their records on the tick thread, and their headers on the caller's."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import BinaryIO, Final, NamedTuple

from raftcluster import codec
from raftcluster.errors import RaftclusterError
from raftcluster.internal.backward_scan import scan_back
from raftcluster.internal.host import Host
from raftcluster.internal.limits import MIB
from raftcluster.internal.machine_parts import NUMBER
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.headers import QUARANTINE_HEADER_BYTES, header_end, read_headers
from raftcluster.mail.quarantine.machine import (
    EXPIRIES,
    ID_BYTES,
    NAME,
    STATES,
    Content,
    HeldMessage,
    UnknownMessage,
    read_message,
)
from raftcluster.mail.text import cut

OpenMessage = Callable[[str], BinaryIO]

END: Final = b"\xff" * (ID_BYTES + 1)
"""This key comes after every id."""
STATE_ROWS: Final = 1_000
"""One read on the tick thread takes this many rows of the table of states, which are small."""
_RECORDS: Final = 100
"""One read on the tick thread takes this many records, unless they reach `_RECORD_BYTES` before."""
_RECORD_BYTES: Final = MIB // 4


class MessageState(NamedTuple):
    """A row of the table of states. Times are cluster time in milliseconds."""

    captured: int
    expires: int
    delivered: int
    size: int
    """The size of the record in bytes."""

    @classmethod
    def of(cls, row: bytes) -> MessageState:
        """Unpack a row."""
        return cls(*codec.unpack(row))


class SearchStep(NamedTuple):
    """The messages in a range of ids that may fit a search."""

    ids: list[bytes]
    """They are in descending order."""
    start: bytes
    """The range begins at this id. It is empty if no message is older."""


class Heading(NamedTuple):
    """The fields by which a person knows a message."""

    from_header: str
    subject: str


def read_states(host: Host, start: bytes, stop: bytes) -> list[tuple[bytes, bytes]]:
    """Return the last `STATE_ROWS` ids from `start` to before `stop` with their packed states, the last one first."""
    return host.query(NAME, lambda tables, now: scan_back(tables, STATES, start, stop, STATE_ROWS))


def read_records(host: Host, ids: Sequence[bytes]) -> Iterator[tuple[bytes, HeldMessage | None]]:
    """Yield each id with its record, or with None if the message is not held any more."""
    position = 0
    while position < len(ids):
        records = host.query(NAME, partial(_read_records, ids[position : position + _RECORDS]))
        yield from records
        position += len(records)


def read_next_to_expire(tables: ReadTables) -> MessageState | None:
    """Return the state of the message that expires first, or None if no message is held."""
    for key, _ in tables.scan(EXPIRIES, limit=1):
        if (row := tables.get(STATES, key[NUMBER.size :])) is not None:
            return MessageState.of(row)
    return None


def skip_earlier(tables: ReadTables, after: bytes, since: float) -> tuple[bytes, bool]:
    """Pass over up to `STATE_ROWS` messages after the id `after` that were captured before `since`.

    Returns the last id that was passed over, and whether a later message or the end was reached. No record is read.
    The time in an id cannot stand in for that of the capture: it is days older if Postfix had to try again.
    """
    rows = tables.scan(STATES, after + b"\0" if after else b"", limit=STATE_ROWS)
    for ident, row in rows:
        if MessageState.of(row).captured >= since:
            return after, True
        after = ident
    return after, len(rows) < STATE_ROWS


def read_beginning(open_message: OpenMessage | None, content: Content) -> bytes | None:
    """Return the first `QUARANTINE_HEADER_BYTES` of a message, or None if this host cannot read them.

    A message that is no longer than that is checked against its digest.
    """
    if open_message is None:
        return None
    try:
        with open_message(content.reference) as file:
            beginning = file.read(QUARANTINE_HEADER_BYTES)
    except (OSError, RaftclusterError):
        return None
    if content.size > QUARANTINE_HEADER_BYTES:
        return beginning if len(beginning) == QUARANTINE_HEADER_BYTES else None
    return beginning if hashlib.sha256(beginning).digest() == content.digest else None


def has_whole_header(beginning: bytes, content: Content) -> bool:
    """Say whether the beginning of a message has all of its header."""
    return len(beginning) == content.size or header_end(beginning) < len(beginning)


def read_heading(beginning: bytes | None, content: Content) -> Heading:
    """Return the From header and the subject of a message.

    Without the message, the subject is still known if a node has taken the mail itself: it has made that the reason.
    """
    if beginning is None:
        return Heading("", content.reason if is_kept_by_node(content) else "")
    fields = [(name.lower(), value) for name, value in read_headers(beginning, "from", "subject")]
    authors = ", ".join(value for name, value in fields if name == "from")  # Mail clients differ in which they show.
    subject = next((value for name, value in fields if name == "subject"), "")
    return Heading(cut(authors), cut(subject))


def is_kept_by_node(content: Content) -> bool:
    """Say whether the message came by `serve --quarantine`, and not from an embedding program."""
    return content.reference == content.id.hex()


def _read_records(ids: Sequence[bytes], tables: ReadTables, now: int) -> list[tuple[bytes, HeldMessage | None]]:
    records: list[tuple[bytes, HeldMessage | None]] = []
    size = 0
    for ident in ids:
        try:
            message = read_message(tables, now, ident)
        except UnknownMessage:
            records.append((ident, None))
            continue
        records.append((ident, message))
        size += message.bytes
        if size >= _RECORD_BYTES:
            break
    return records
