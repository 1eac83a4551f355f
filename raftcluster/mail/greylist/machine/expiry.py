"""The expiry index, which schedules when each record, client and alias is next checked for expiry.

    expiry    minute (4 bytes, big-endian) + sequence number (8 bytes) -> up to 64 keys of records, clients or aliases
    state     "sequence" -> the next sequence number, and the number of keys in the index
              "cursor" -> the key in `expiry` from which processing resumes

Every key is in the index exactly once. Index rows are written once per log entry and due minute, because a random write
per record would cost as much as the record itself. Renewing a record does not touch the index: when its key falls due,
the record is either deleted or rescheduled for its new expiry time. An expired record therefore lingers for a while,
and checks ignore it. Once its feature is enabled, `pace` determines how many keys each log entry processes.
"""

from struct import Struct
from typing import Final

from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine.aliases import ALIASES, count_aliases
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord, remove_client
from raftcluster.mail.greylist.machine.record import HEAD
from raftcluster.mail.greylist.machine.record import RECORDS as RECORDS
from raftcluster.mail.greylist.machine.rules import KEY_BYTES

EXPIRY: Final = "expiry"

MINUTE_MS: Final = 60_000
HOUR_MINUTES: Final = 60
DAY_MS: Final = 86_400_000
ROW_KEYS: Final = 64
"""Maximum number of keys in one index row (1 KiB)."""
PAGE_ROWS: Final = 16
"""Number of index rows read per scan."""

Due = dict[int, list[bytes]]
"""Maps a minute to the keys whose expiry is checked in that minute."""

_CURSOR: Final = b"cursor"
_SEQUENCE: Final = b"sequence"
_MINUTE: Final = Struct(">I")
_EXPIRY_KEY: Final = Struct(">IQ")
_SEQUENCE_ROW: Final = Struct(">QQ")


def add_due(due: Due, key: bytes, expires: int, time: int) -> None:
    """Add `key` to `due`, under the `due_minute` for its expiry time `expires`."""
    due.setdefault(due_minute(expires, time), []).append(key)


def due_minute(expires: int, time: int) -> int:
    """Return the first whole minute after `expires`.

    If `expires` is more than a day after `time`, the result is rounded up to a whole hour, so that more keys share an
    index row.
    """
    minute = expires // MINUTE_MS + 1
    return minute if expires - time <= DAY_MS else minute + -minute % HOUR_MINUTES


def may_have_due(tables: ReadTables, time: int) -> bool:
    """Return False if `take_due` has already processed all keys that are due at `time`."""
    return (tables.get(STATE, _CURSOR) or b"") < _MINUTE.pack(time // MINUTE_MS + 1)


def has_due(tables: ReadTables, time: int) -> bool:
    """Return True if the index still contains a key that was due at `time`."""
    if not may_have_due(tables, time):
        return False
    return bool(tables.scan(EXPIRY, tables.get(STATE, _CURSOR) or b"", _MINUTE.pack(time // MINUTE_MS + 1), limit=1))


def reset_cursor(tables: Tables) -> None:
    """Make `take_due` start at the beginning of the index."""
    tables.delete(STATE, _CURSOR)


def take_due(tables: Tables, time: int, budget: int, due: Due, *, paced: bool = False) -> int:
    """Remove about `budget` due keys from the index, and return how many were removed.

    Each key's record, client or alias is deleted if it has expired. Otherwise the key is rescheduled in `due`. An index
    row is processed as a whole, unless `paced` is set, which makes the budget exact.
    """
    stop = _MINUTE.pack(time // MINUTE_MS + 1)
    cursor = tables.get(STATE, _CURSOR) or _MINUTE.pack(0)
    taken = 0
    while taken < budget and cursor < stop:
        rows = tables.scan(EXPIRY, cursor, stop, limit=PAGE_ROWS)
        for row_key, keys in rows:
            end = (budget - taken) * KEY_BYTES
            if paced and end < len(keys):
                _take_each(tables, keys[:end], time, due)
                tables.put(EXPIRY, row_key, keys[end:])
                taken = budget
                break
            _take_each(tables, keys, time, due)
            tables.delete(EXPIRY, row_key)
            cursor = row_key + b"\0"
            taken += len(keys) // KEY_BYTES
            if taken >= budget:
                break
        else:
            if len(rows) < PAGE_ROWS:
                cursor = stop
    tables.put(STATE, _CURSOR, cursor)
    return taken


def write_due(tables: Tables, due: Due, taken: int) -> None:
    """Write the keys in `due` to the index, and update the count of indexed keys.

    `taken` is the number of keys that `take_due` removed from the index.
    """
    sequence, held = _SEQUENCE_ROW.unpack(tables.get(STATE, _SEQUENCE) or bytes(_SEQUENCE_ROW.size))
    for minute, keys in due.items():
        for at in range(0, len(keys), ROW_KEYS):
            tables.put(EXPIRY, _EXPIRY_KEY.pack(minute, sequence), b"".join(keys[at : at + ROW_KEYS]))
            sequence += 1
        held += len(keys)
    tables.put(STATE, _SEQUENCE, _SEQUENCE_ROW.pack(sequence, held - taken))


def is_used(tables: ReadTables) -> bool:
    """Return True if the greylist has ever stored a triplet's or a client's record."""
    return tables.get(STATE, _SEQUENCE) is not None


def read_indexed(tables: ReadTables) -> int:
    """Return the number of keys in the index, which is the total of all records, clients and aliases."""
    row = tables.get(STATE, _SEQUENCE)
    return 0 if row is None else int(_SEQUENCE_ROW.unpack(row)[1])


def read_expiry(tables: ReadTables, key: bytes) -> int:
    """Return the time at which a record expires, or 0 if there is none."""
    row = tables.get(RECORDS, key)
    return 0 if row is None else int(HEAD.unpack_from(row)[2])


def inspect_expiry(key: bytes, value: bytes) -> None:
    if len(key) != _EXPIRY_KEY.size or len(value) % KEY_BYTES or not 0 < len(value) <= ROW_KEYS * KEY_BYTES:
        raise ValueError("the row of the index does not hold whole keys")


def _take_each(tables: Tables, keys: bytes, time: int, due: Due) -> None:
    for at in range(0, len(keys), KEY_BYTES):
        _take(tables, keys[at : at + KEY_BYTES], time, due)


def _take(tables: Tables, key: bytes, time: int, due: Due) -> None:
    if (row := tables.get(RECORDS, key)) is not None:
        expires = HEAD.unpack_from(row)[2]
        if expires <= time:
            tables.delete(RECORDS, key)
            return
    elif (row := tables.get(CLIENTS, key)) is not None:
        expires = ClientRecord.unpack(row).expires
        if expires <= time:
            remove_client(tables, key, row)
            return
    elif (target := tables.get(ALIASES, key)) is not None:
        expires = read_expiry(tables, target)
        if expires <= time:
            tables.delete(ALIASES, key)
            count_aliases(tables, -1)
            return
    else:
        return
    add_due(due, key, expires, time)
