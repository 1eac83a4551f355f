"""Adjusts the greylist's rows when a cluster is restored and its time is set back."""

from raftcluster.internal.machines.machine_parts import STATE, scan_lazily
from raftcluster.machine import Tables
from raftcluster.mail.greylist.machine import expiry, pace
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.tombstones import FORGOTTEN, GreylistTombstone


def rewind_greylist(tables: Tables, time: int) -> None:
    """Clamp first attempts, counted passes and tombstone cutoffs to `time`, and reset the expiry cursor.

    Otherwise a sender would have to wait until the clock reached its first attempt, a row would look corrupt once its
    next use put its timestamps out of order, tombstones would cover new records, and expiry would skip new records.
    Expiry times are left unchanged.
    """
    expiry.reset_cursor(tables)
    tables.delete(STATE, pace.EXPIRED_AT)
    tables.delete(STATE, pace.SWEPT_AT)
    for key, row in scan_lazily(tables, RECORDS, b""):
        record = Record.unpack(row)
        if record.first > time:
            tables.put(RECORDS, key, record._replace(first=time, last=time).pack())
    for key, row in scan_lazily(tables, CLIENTS, b""):
        client = ClientRecord.unpack(row)
        if client.counted > time:
            tables.put(CLIENTS, key, client._replace(counted=time, last=time).pack())
    for key, row in scan_lazily(tables, FORGOTTEN, b""):
        stone = GreylistTombstone.unpack(row)
        if stone.before > time:
            tables.put(FORGOTTEN, key, stone._replace(before=time).pack())
