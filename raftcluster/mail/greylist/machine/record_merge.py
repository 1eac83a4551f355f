"""Merging of record copies that come from a node's local table or from a file.

A copy arrives as [key, began, row], where `began` is the cluster time at which its node started keeping it. A copy that
has expired or was forgotten is dropped before the join. In the remaining copies, the time of the first attempt is
clamped to no earlier than `began`, though the cluster's own record may have an earlier first attempt. As a result,
expired or forgotten records do not come back, and no wait in progress restarts. Like `record.join`, merging is
commutative, associative and idempotent at any given time.
"""

from collections.abc import Callable, Iterable
from struct import error
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.machine import Tables
from raftcluster.mail.greylist.machine.clients import ClientRecord, merge_client
from raftcluster.mail.greylist.machine.expiry import RECORDS, Due, add_due
from raftcluster.mail.greylist.machine.record import HEAD, NODE, NODES_MAX, Record, inspect_record, join
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.machine.tombstones import FORGOTTEN, ActiveTombstones

ROWS_MAX: Final = 500
"""Maximum number of rows in one merge command."""


def unpack_copies[R](rows: Value, what: str, decode: Callable[[bytes, bytes], R]) -> list[tuple[bytes, int, R]]:
    """Decode the copies in a command. Raises `Rejected` if any of them is invalid.

    `what` is `record` or `client`. Client copies carry no `began`, so 0 is returned for it.
    """
    if type(rows) is not list or not 0 < len(rows) <= ROWS_MAX:
        raise Rejected(f"1 to {ROWS_MAX} {what}s come at once", subject=f"{what}s")
    found = []
    for each in rows:
        match each:
            case [key, began, row] if (
                what == "record" and type(key) is type(row) is bytes and type(began) is int and began >= 0
            ):
                pass
            case [bytes(key), bytes(row)] if what == "client":
                began = 0
            case _:
                raise Rejected(f"malformed {what}", subject=f"{what}s")
        try:
            found.append((key, began, decode(key, row)))
        except ValueError, error:
            raise Rejected(f"the {what} {key.hex():.40} is none", subject=f"{what}s") from None
    return found


def checked_row(key: bytes, row: bytes) -> bytes:
    """Return a record's row as it is. Raises `ValueError` or `struct.error` if it is corrupt."""
    inspect_record(key, row)
    return row


def merge_records(
    tables: Tables, copies: Iterable[tuple[bytes, int, bytes]], time: int, current: SettingsRevision, due: Due
) -> list[int]:
    """Merge copies, whose rows `checked_row` has accepted, into the records. Add the new keys to `due`.

    Returns the numbers of joined, expired and forgotten copies.
    """
    tombstones = ActiveTombstones(tables, time)
    life = current.waits.life
    joined = 0
    expired = 0
    forgotten = 0
    has_tombstones = bool(tables.scan(FORGOTTEN, limit=1))
    privacy = current.settings.privacy
    for key, began, copy in copies:
        first, last, expires, _, nodes = HEAD.unpack_from(copy)
        # Tombstones last for one `life`, so a copy kept for longer might have been forgotten in the meantime.
        if expires <= time or last + life <= time or (began + life <= time and began):
            expired += 1
            continue
        triplet = copy[HEAD.size + nodes * NODE.size :]
        if has_tombstones and tombstones.covers(key, first, triplet):
            forgotten += 1
            continue
        # Most copies are stored as they are. That saves the time for unpacking and packing them.
        if privacy or not (began <= first and last <= time and expires <= last + life):
            first = min(max(first, began), time)
            last = min(max(last, first), time)
            expires = min(expires, last + life)
            triplet = b"" if privacy else triplet
            copy = Record.unpack(copy)._replace(first=first, last=last, expires=expires, triplet=triplet).pack()
        row = tables.get(RECORDS, key)
        if row is None:
            add_due(due, key, expires, time)
        elif time < (known := Record.unpack(row)).expires:
            record = join(known, Record.unpack(copy))
            copy = record._replace(counters=record.counters[:NODES_MAX]).pack()
        tables.put(RECORDS, key, copy)
        joined += 1
    return [joined, expired, forgotten]


def merge_clients(
    tables: Tables, copies: Iterable[tuple[bytes, int, ClientRecord]], time: int, current: SettingsRevision, due: Due
) -> list[int]:
    """Merge copies of client records. Return the counts of joined, expired and forgotten copies."""
    tombstones = ActiveTombstones(tables, time)
    joined = 0
    expired = 0
    forgotten = 0
    for key, _, client in copies:
        if client.expires <= time:
            expired += 1
        elif tombstones.covers_client(client.sequence, client.network):
            forgotten += 1
        else:
            client = client._replace(network=b"") if current.settings.privacy else client
            expires = merge_client(tables, key, client, time, current.waits.life, current.auto_allow)
            if expires is not None:
                add_due(due, key, expires, time)
            joined += 1
    return [joined, expired, forgotten]
