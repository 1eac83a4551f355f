"""Adapts the greylist's rows to a restored cluster whose time is set back."""

from __future__ import annotations

from collections.abc import Iterator

from raftcluster.internal.machine_parts import STATE
from raftcluster.machine import Tables
from raftcluster.mail.greylist.machine import expiry, pace
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.tombstones import FORGOTTEN, GreylistTombstone


def rewind_greylist(tables: Tables, time: int) -> None:
    """Date back to `time` what seems to have happened later. Dates of expiry stay.

    Otherwise a sender would wait until its first attempt has come, a row would seem damaged once its next use has put
    its times out of order, a tombstone would cover new records, and expiry would pass over them.
    """
    expiry.reset_cursor(tables)
    tables.delete(STATE, pace.EXPIRED_AT)
    tables.delete(STATE, pace.SWEPT_AT)
    for key, row in _rows(tables, RECORDS):
        record = Record.unpack(row)
        if record.first > time:
            tables.put(RECORDS, key, record._replace(first=time, last=time).pack())
    for key, row in _rows(tables, CLIENTS):
        client = ClientRecord.unpack(row)
        if client.counted > time:
            tables.put(CLIENTS, key, client._replace(counted=time, last=time).pack())
    for key, row in _rows(tables, FORGOTTEN):
        stone = GreylistTombstone.unpack(row)
        if stone.before > time:
            tables.put(FORGOTTEN, key, stone._replace(before=time).pack())


def _rows(tables: Tables, table: str) -> Iterator[tuple[bytes, bytes]]:
    start = b""
    while rows := tables.scan(table, start):
        yield from rows
        start = rows[-1][0] + b"\0"
