"""Forgetting records, and the tombstones that keep them from coming back.

    forgotten  kind (1 byte) + hash (16 bytes) -> `GreylistTombstone`
    state      "forgotten" -> the number of tombstones for triplets, and the number for patterns
               "sweep" -> the keys of the tombstones whose sweep is unfinished, in order

A single triplet is forgotten immediately. Patterns require a sweep over all records: log entries advance it (see
`pace`), and the caller of `forget` speeds it up with `sweep` commands.

Record copies that arrive later (`record_merge`) are dropped if a tombstone covers them. A tombstone is kept for one
`life`, because no copy can be older. A forgotten record is overwritten with an expired one, without addresses or
counters, until the expiry index reaches it. That way its key is in the index only once, even if the triplet is seen
again.
"""

from hashlib import blake2b
from struct import Struct
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord, forget_client
from raftcluster.mail.greylist.machine.expiry import RECORDS
from raftcluster.mail.greylist.machine.record import FRESH, HEAD, NODE, NODE_BYTES
from raftcluster.mail.greylist.machine.selection import Selection

FORGOTTEN: Final = "forgotten"

TRIPLETS_MAX: Final = 10_000
"""Maximum number of tombstones for single triplets."""
OTHERS_MAX: Final = 200
"""Maximum number of tombstones for patterns. Kept low, because each is compared with every merged record."""
SWEEP_ROWS: Final = 1_000
"""Rows scanned by one `sweep` command, which takes a few milliseconds."""
ENTRY_ROWS: Final = 64
"""Number of rows that an ordinary log entry scans when it advances an unfinished sweep."""

_COUNTS: Final = Struct(">QQ")
_HELD: Final = b"forgotten"
_SWEEP: Final = b"sweep"
TRIPLET: Final = b"t"
_OTHER: Final = b"s"


class GreylistTombstone(NamedTuple):
    """The record of one `forget`: its selection, cutoff and progress. Times are in milliseconds of cluster time."""

    selection: Selection
    before: int
    """Cutoff time: records whose first attempt was earlier are forgotten."""
    until: int
    """The time at which the tombstone expires."""
    place: list[Value] | None
    """The table and the key at which the sweep continues, or None when it is finished."""
    forgot: int
    """The number of forgotten records."""

    @property
    def searched(self) -> float:
        """The fraction of the sweep that is done, estimated from the key that it has reached.

        It is 1 only when the sweep is finished.
        """
        if self.place is None:
            return 1.0
        table, key = self.place
        return (int.from_bytes(key[:2]) if table == RECORDS else 0xFFFF) / 0x10000

    def pack(self) -> bytes:
        return codec.pack([self.selection.named, *self[1:]])

    @classmethod
    def unpack(cls, row: bytes) -> GreylistTombstone:
        named, *rest = codec.unpack(row)
        return cls(Selection(named, stored=True), *rest)


def forget(tables: Tables, selection: Selection, time: int, life: int) -> tuple[bytes, GreylistTombstone]:
    """Forget a triplet, or start forgetting the records that match patterns.

    Return the tombstone's key and the tombstone. Raises `Rejected` if there are too many tombstones.
    """
    key = tombstone_key(selection)
    if tables.get(FORGOTTEN, key) is None:
        _make_room(tables, key[:1], time)
    if selection.key is not None:
        forgot = _forget_record(tables, selection.key, tables.get(RECORDS, selection.key), time)
        stone = GreylistTombstone(selection, time + 1, time + life, None, forgot)
    else:
        stone = GreylistTombstone(selection, time, time + life, [RECORDS, b""], 0)
        row = tables.get(STATE, _SWEEP)
        unfinished = [] if row is None else codec.unpack(row)
        if key not in unfinished:
            tables.put(STATE, _SWEEP, codec.pack([*unfinished, key]))
    tables.put(FORGOTTEN, key, stone.pack())
    return key, stone


def is_sweeping(tables: ReadTables) -> bool:
    """Return True if a sweep is unfinished."""
    return tables.get(STATE, _SWEEP) is not None


def sweep(tables: Tables, time: int, budget: int) -> None:
    """Sweep up to `budget` rows for the oldest unfinished tombstone."""
    row = tables.get(STATE, _SWEEP)
    if row is None:
        return
    unfinished: list[bytes] = codec.unpack(row)
    key = unfinished[0]
    stone = read_tombstone(tables, key)
    assert stone is not None and stone.place is not None, "an unfinished tombstone is not removed"
    table, start = stone.place
    rows = tables.scan(table, start, limit=budget)
    forgotten = 0
    candidates = stone.selection.candidates(rows) if table == RECORDS else rows
    for at, value in candidates:
        if table == RECORDS:
            first, _, expires, _, nodes = HEAD.unpack_from(value)
            triplet = value[HEAD.size + nodes * NODE.size :]
            if first < stone.before and time < expires and stone.selection.matches(at, triplet):
                forgotten += _forget_record(tables, at, value, time)
        elif stone.selection.matches_network(ClientRecord.unpack(value).network):
            forget_client(tables, at, value, time)
    place: list[Value] | None = [table, rows[-1][0] + b"\0"] if len(rows) == budget else None
    if place is None and table == RECORDS and stone.selection.clients_only:
        place = [CLIENTS, b""]
    tables.put(FORGOTTEN, key, stone._replace(place=place, forgot=stone.forgot + forgotten).pack())
    if place is None:
        if len(unfinished) > 1:
            tables.put(STATE, _SWEEP, codec.pack(unfinished[1:]))
        else:
            tables.delete(STATE, _SWEEP)


def tombstone_key(selection: Selection) -> bytes:
    """Return the key of a selection's tombstone."""
    if selection.key is not None:
        return TRIPLET + selection.key
    return _OTHER + blake2b(codec.pack(selection.named), digest_size=16).digest()


def read_tombstone(tables: ReadTables, key: bytes) -> GreylistTombstone | None:
    """Return the tombstone with this key, even if it has expired."""
    row = tables.get(FORGOTTEN, key)
    return None if row is None else GreylistTombstone.unpack(row)


def is_forgotten(tables: ReadTables, key: bytes, time: int) -> bool:
    """Return True if the triplet with this key was forgotten individually within the last `life`."""
    stone = read_tombstone(tables, TRIPLET + key)
    return stone is not None and time < stone.until


class ActiveTombstones:
    """The tombstones in force at a given time, prepared for comparison with many record copies."""

    def __init__(self, tables: ReadTables, time: int) -> None:
        self._tables = tables
        self._time = time
        stones = [GreylistTombstone.unpack(row) for _, row in tables.scan(FORGOTTEN, _OTHER, TRIPLET, limit=OTHERS_MAX)]
        self._patterns = [stone for stone in stones if time < stone.until]

    def covers(self, key: bytes, first: int, triplet: bytes) -> bool:
        """Return True if a tombstone covers a copy of a record whose first attempt was at `first`.

        A copy without addresses is treated as matching every pattern.
        """
        stone = read_tombstone(self._tables, TRIPLET + key)
        if stone is not None and self._time < stone.until and first < stone.before:
            return True
        return bool(self._patterns) and any(
            first < each.before and (not triplet or each.selection.matches(key, triplet)) for each in self._patterns
        )

    def covers_client(self, since: int, network: bytes) -> bool:
        """Return True if a client's local record is obsolete, because the client was forgotten after `since`."""
        return any(
            since < each.before and (not network or each.selection.matches_network(network))
            for each in self._patterns
            if each.selection.clients_only
        )


def inspect_forgotten(key: bytes, value: bytes) -> None:
    stone = GreylistTombstone.unpack(value)
    if tombstone_key(stone.selection) != key:
        raise ValueError("the tombstone is not that of what it names")
    if stone.place is not None and stone.place[0] not in (RECORDS, CLIENTS):
        raise ValueError("the walk is nowhere")


def _forget_record(tables: Tables, key: bytes, row: bytes | None, time: int) -> int:
    """Overwrite an unexpired record with an expired one. Return the number of records forgotten, 0 or 1."""
    if row is None or HEAD.unpack_from(row)[2] <= time:
        return 0
    tables.put(RECORDS, key, FRESH.pack(time, time, time, False, 1, bytes(NODE_BYTES), 0, 0))
    return 1


def _make_room(tables: Tables, kind: bytes, time: int) -> None:
    """Reserve a slot for a tombstone of this kind.

    At the limit, expired tombstones are deleted first. Raises `Rejected` if that frees no slot.
    """
    held = list(_COUNTS.unpack(tables.get(STATE, _HELD) or bytes(_COUNTS.size)))
    at, most = (0, TRIPLETS_MAX) if kind == TRIPLET else (1, OTHERS_MAX)
    if held[at] >= most:
        for key, row in tables.scan(FORGOTTEN, kind, bytes([kind[0] + 1]), limit=most):
            stone = GreylistTombstone.unpack(row)
            if time >= stone.until and stone.place is None:
                tables.delete(FORGOTTEN, key)
                held[at] -= 1
    if held[at] >= most:
        raise Rejected(
            f"{most} forgotten {'triplets' if at == 0 else 'patterns'} are remembered already",
            subject="forgotten",
            remedy="name more by one pattern" if at == 0 else "wait until the oldest has been remembered for one life",
        )
    held[at] += 1
    tables.put(STATE, _HELD, _COUNTS.pack(*held))
