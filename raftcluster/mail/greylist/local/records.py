"""The node's local tables for `decisions`, and their join with the cluster's tables as applied on this node.

    greylist/ + triplet key          -> `LocalRecord`
    greylist-clients/ + client key   -> `ClientRecord`; its `sequence` is the time at which local counting started
    greylist-aliases/ + alias        -> `LocalAlias`

Corrupt rows are dropped, so that the remaining rows can still be merged.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from struct import Struct, error
from typing import Final, NamedTuple, Protocol

from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.machine.checks import Related, read_related
from raftcluster.mail.greylist.machine.clients import ClientRecord, client_key, decode_client, read_client
from raftcluster.mail.greylist.machine.clients import join as join_clients
from raftcluster.mail.greylist.machine.machine import read_record, read_settings
from raftcluster.mail.greylist.machine.record import Record, decode_record, join
from raftcluster.mail.greylist.machine.rules import KEY_BYTES
from raftcluster.mail.greylist.machine.tombstones import FORGOTTEN, ActiveTombstones, is_forgotten
from raftcluster.mail.greylist.request import CheckRequest

log = get_queued_logger("raftcluster.greylist")

RECORDS_PREFIX: Final = b"greylist/"
CLIENTS_PREFIX: Final = b"greylist-clients/"
ALIASES_PREFIX: Final = b"greylist-aliases/"

_BEGAN: Final = Struct(">Q")
_ALIAS: Final = Struct(f">Q{KEY_BYTES}s")


class Rows(Protocol):
    """Interface to the node's local store, `storage.local.LocalStore`."""

    @property
    def begun(self) -> bool: ...

    def get(self, key: bytes) -> bytes | None: ...

    def keys(self, prefix: bytes) -> list[bytes]: ...

    def write(self, rows: Mapping[bytes, bytes | None]) -> None: ...


class Correction(NamedTuple):
    """Converts the times that this node guessed to cluster time. See `clock`."""

    since: int
    """The earliest guessed time. Stored times from then on are guesses, and earlier ones need no correction."""
    shift: int
    """Cluster time minus guessed time, in milliseconds."""

    def of_time(self, time: int) -> int:
        """Convert a past timestamp to cluster time."""
        return time if time < self.since else max(1, time + self.shift)

    def of_record(self, own: LocalRecord) -> LocalRecord:
        """Return the record with its times converted to cluster time."""
        record = own.record
        last = self.of_time(record.last)
        first = min(self.of_time(record.first), last)
        lives_from = record.last if record.passed else record.first
        expires = max(self._of_expiry(record.expires, lives_from), last)
        return LocalRecord(self.of_time(own.began), record._replace(first=first, last=last, expires=expires))

    def of_client(self, client: ClientRecord) -> ClientRecord:
        """Return the client's record with its times converted to cluster time."""
        last = self.of_time(client.last)
        return client._replace(
            last=last,
            expires=self._of_expiry(client.expires, client.last),
            counted=min(self.of_time(client.counted), last),
            sequence=self.of_time(client.sequence),
        )

    def _of_expiry(self, expires: int, lives_from: int) -> int:
        return self.of_time(lives_from) + expires - lives_from


class LocalRecord(NamedTuple):
    """A triplet's record in this node's local table."""

    began: int
    """The cluster time at which the node started keeping this record.

    If the record continues the wait of a related record, this time is moved back to the start of that wait. While
    `replicate` is off, each pass resets the field to the current time.
    """
    record: Record

    @property
    def expires(self) -> int:
        return self.record.expires

    def pack(self) -> bytes:
        return _BEGAN.pack(self.began) + self.record.pack()

    @classmethod
    def decode(cls, key: bytes, row: bytes) -> LocalRecord:
        """Decode a row. Raises `ValueError` or `struct.error` if it is corrupt."""
        return cls(_BEGAN.unpack_from(row)[0], decode_record(key, row[_BEGAN.size :]))


class LocalAlias(NamedTuple):
    """An alias in this node's local table."""

    expires: int
    key: bytes

    def pack(self) -> bytes:
        return _ALIAS.pack(*self)

    @classmethod
    def decode(cls, key: bytes, row: bytes) -> LocalAlias:
        """Decode a row. Raises `struct.error` if it is corrupt."""
        return cls._make(_ALIAS.unpack(row))


OwnRelated = Sequence[tuple[bytes, bytes, LocalRecord | None]]
"""The local records that a check's aliases point to.

Each item is (alias kind, record key, record). The record is None if it has already been merged.
"""


class Own(NamedTuple):
    """The node's local records that are relevant to a check."""

    record: LocalRecord | None = None
    client: ClientRecord | None = None
    related: OwnRelated = ()


class _Row(Protocol):
    @property
    def expires(self) -> int: ...

    def pack(self) -> bytes: ...


class LocalTable[R: _Row]:
    """One of the node's local tables. Any method may raise the errors of the node's store.

    Owned by the background thread of `decisions`. Other threads may call `len`, `may_have` and `find`.
    """

    def __init__(self, rows: Rows, prefix: bytes, decode: Callable[[bytes, bytes], R]) -> None:
        self._rows = rows
        self.prefix = prefix
        self._decode = decode
        # The keys of all rows, or None until they have been read from disk.
        self._keys: dict[bytes, None] | None = None if rows.begun else {}
        # Keys that `remove_expired` has not reached yet.
        self._unchecked: list[bytes] = []

    def __len__(self) -> int:
        return len(self._rows.keys(self.prefix)) if self._keys is None else len(self._keys)

    @property
    def may_have_rows(self) -> bool:
        """False if the table is known to be empty. Does not read from disk."""
        return self._keys is None or bool(self._keys)

    def may_have(self, key: bytes) -> bool:
        """Return False if the row is known not to exist. Does not read from disk."""
        return self._keys is None or key in self._keys

    def find(self, key: bytes) -> R | None:
        """Return the value of a row, or None if it is missing or corrupt."""
        row = self._rows.get(self.prefix + key) if self.may_have(key) else None
        return None if row is None else self._decode_if_intact(key, row)

    @property
    def keys(self) -> dict[bytes, None]:
        """The keys of all rows, as an ordered set. They are read from disk on first use, and new keys are appended."""
        if self._keys is None:
            self._keys = dict.fromkeys(key[len(self.prefix) :] for key in self._rows.keys(self.prefix))
        return self._keys

    def read(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bytes, R]]:
        """Yield (key, row, value) for each of these keys that has a row. Damaged rows are deleted."""
        for key in keys:
            row = self._rows.get(self.prefix + key) if key in self.keys else None
            if row is None:
                continue
            value = self._decode_if_intact(key, row)
            if value is None:
                log.error(
                    "the row %s%s in this node's local store is damaged; dropping it", self.prefix.decode(), key.hex()
                )
                self.remove({key: row})
            else:
                yield key, row, value

    def changed_by(self, change: Callable[[R], R]) -> dict[bytes, R]:
        """Return the new values of all rows that `change` alters, without storing them."""
        return {key: new for key, _, old in self.read(list(self.keys)) if (new := change(old)) != old}

    def has_room(self, key: bytes, most: int) -> bool:
        """Return True if `key` already exists, or the table has fewer than `most` rows."""
        return key in self.keys or len(self.keys) < most

    def remove(self, batch: Mapping[bytes, bytes]) -> None:
        """Delete the rows in `batch`, except those that have been overwritten with a different value since."""
        same = [key for key, row in batch.items() if self._rows.get(self.prefix + key) == row]
        self._rows.write({self.prefix + key: None for key in same})
        for key in same:
            self.keys.pop(key, None)

    def remove_expired(self, now: int, most: int, is_needed: Callable[[R], bool] = lambda value: False) -> None:
        """Check the next `most` rows, and delete the expired ones, unless `is_needed` keeps them."""
        if not self._unchecked:
            self._unchecked = list(self.keys)
        keys = self._unchecked[-most:]
        del self._unchecked[-most:]
        if expired := {
            key: row for key, row, value in self.read(keys) if value.expires <= now and not is_needed(value)
        }:
            self.remove(expired)

    def _decode_if_intact(self, key: bytes, row: bytes) -> R | None:
        try:
            return self._decode(key, row)
        except ValueError, error:
            return None


class Applied:
    """The state needed to decide a group of checks locally: the cluster's applied tables joined with the local ones.

    Must be constructed inside a `Host.query`.
    """

    def __init__(self, requests: Mapping[CheckRequest, Own], tables: ReadTables, now: int) -> None:
        self.current = read_settings(tables)
        self.now = now
        self.records: dict[bytes, tuple[int, Record | None]] = {}
        """By triplet key: when this node started keeping the record, and the joined record. See `living_record`."""
        self.clients: dict[bytes, tuple[int, ClientRecord | None]] = {}
        """By client key: when local counting started, and the joined client record. See `living_client`.

        Only clients that are believed to be auto-allowed are looked up, unless the node counts all clients locally.
        """
        self.related: dict[CheckRequest, Related] = {}
        tombstones = ActiveTombstones(tables, now)
        for request, own in requests.items():
            self.records[request.key] = living_record(tables, request.key, own.record, tombstones, now)
            self.related[request] = living_related(tables, request, own.related, tombstones, now)
            if request.hinted or request.current.counts_clients:
                network = request.network
                self.clients[client_key(network)] = living_client(tables, network, own.client, tombstones, now)


def remove_forgotten(rows: Rows, tables: ReadTables, now: int) -> None:
    """Delete the local rows that a tombstone in `tables` hides, before the node gets the tables of another cluster."""
    if not tables.scan(FORGOTTEN, limit=1):
        return
    tombstones = ActiveTombstones(tables, now)
    records = LocalTable(rows, RECORDS_PREFIX, LocalRecord.decode)
    clients = LocalTable(rows, CLIENTS_PREFIX, decode_client)
    if forgotten := {
        key: row
        for key, row, own in records.read(list(records.keys))
        if tombstones.covers(key, own.record.first, own.record.triplet)
    }:
        records.remove(forgotten)
    if forgotten := {
        key: row
        for key, row, own in clients.read(list(clients.keys))
        if tombstones.covers_client(own.sequence, own.network)
    }:
        clients.remove(forgotten)


def living_record(
    tables: ReadTables, key: bytes, own: LocalRecord | None, tombstones: ActiveTombstones, now: int
) -> tuple[int, Record | None]:
    """Join a triplet's local record `own` with the cluster's. Return `own.began` and the joined record.

    If `own` is missing, expired or forgotten, return `now` and the cluster's unexpired record, if any.
    """
    record = read_record(tables, key)
    if record is not None and now >= record.expires:
        record = None
    if own is None or now >= own.expires or tombstones.covers(key, own.record.first, own.record.triplet):
        return now, record
    return own.began, own.record if record is None else join(record, own.record)


def living_related(
    tables: ReadTables, request: CheckRequest, own: OwnRelated, tombstones: ActiveTombstones, now: int
) -> Related:
    """Return the records that a check's aliases point to, in both the cluster's tables and the local ones."""
    related = read_related(tables, request.aliases, now)
    for kind, key, local in own:
        if (record := living_record(tables, key, local, tombstones, now)[1]) is not None:
            related.append((kind, record))
    return [] if related and is_forgotten(tables, request.key, now) else related


def living_client(
    tables: ReadTables, network: bytes, own: ClientRecord | None, tombstones: ActiveTombstones, now: int
) -> tuple[int, ClientRecord | None]:
    """Join a client's local record `own` with the cluster's. Return when local counting started, and the result.

    If `own` is missing, expired or forgotten, counting starts at the last write of the cluster's record, or at `now` if
    the cluster has no unexpired record.
    """
    client = read_client(tables, network)
    if client is not None and now >= client.expires:
        client = None
    if own is None or now >= own.expires or tombstones.covers_client(own.sequence, own.network):
        return (now if client is None else client.last), client
    since = max(1, own.sequence)  # Earlier versions wrote 0.
    return since, own if client is None else join_clients(client, own)
