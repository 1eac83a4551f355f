"""A state machine's audit trail: entries numbered from 1. `history_limits` says which are kept.

    acts      number (8) -> the entry's fields
    state     "acts" -> the newest entry's number

A machine with a trail must declare both tables.

This module is pure: it uses no clock and does no I/O.
"""

from collections.abc import Sequence
from typing import Any, Final

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.internal.machines.history_limits import trim_trail
from raftcluster.internal.machines.machine_parts import NUMBER, put_number, read_number
from raftcluster.machine import ReadTables, Tables

ACTS: Final = "acts"
NEWEST: Final = b"acts"


def record(tables: Tables, fields: Sequence[Value], time_field: int) -> None:
    """Append an entry to the trail, and drop outdated ones. `time_field` is the position of each entry's time."""
    number = read_newest(tables) + 1
    put_number(tables, NEWEST, number)
    tables.put(ACTS, NUMBER.pack(number), codec.pack(list(fields)))
    trim_trail(tables, ACTS, number, fields[time_field], lambda row: codec.unpack(row)[time_field])


def read_newest(tables: ReadTables) -> int:
    """Return the number of the newest entry, or 0 if there is none yet."""
    return read_number(tables, NEWEST)


def read(tables: ReadTables, after: int, limit: int) -> list[list[Any]]:
    """Return up to `limit` entries with sequence numbers greater than `after`, in order, each as [number, *fields]."""
    return [decode(*row) for row in tables.scan(ACTS, NUMBER.pack(after + 1), limit=limit)]


def decode(key: bytes, value: bytes) -> list[Any]:
    """Decode a row of `acts` to [number, *fields].

    Raises `ValueError`, `TypeError` or `struct.error` for a malformed row.
    """
    return [NUMBER.unpack(key)[0], *codec.unpack(value)]
