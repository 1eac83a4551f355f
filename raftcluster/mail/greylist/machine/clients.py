"""Client auto-allow: a network skips the wait once enough of its triplets have passed after waiting.

Tables
    clients   key of the network (16 bytes) -> `ClientRecord`
    allowed   sequence number (8 bytes) -> key of the network
              The networks are numbered as they are allowed, so each node can resume reading where it left off.

When a triplet passes for the first time, the same `apply` counts the pass for its client, at most once an hour. Apart
from that, a check looks up its client only if it has the `CLIENT` flag, so deferring an unknown client reads nothing
here. A row expires one `life` after it was last written; its key is in the expiry index, like a triplet's.
"""

from functools import lru_cache
from hashlib import blake2b
from struct import Struct
from typing import Final, NamedTuple

from raftcluster.internal.machines.machine_parts import NUMBER, STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine.rules import KEY_BYTES

CLIENTS: Final = "clients"
ALLOWED: Final = "allowed"
COUNTS: Final = b"clients"

HOUR_MS: Final = 3_600_000
"""Minimum interval between two counted passes of a client."""
PASSES_MAX: Final = 2**16 - 1
ALLOWED_MAX: Final = 100_000
"""Maximum number of auto-allowed clients. A node that checks mail keeps their keys in memory (about 10 MB)."""
CLIENTS_MAX: Final = 100_000
"""Maximum number of clients whose passes a node counts locally while `replicate` is off."""

_CLIENT: Final = Struct(">QQQQHQ")
_COUNTS: Final = Struct(">QQQ")
_KEYS_KEPT: Final = 16_384
_new_hash: Final = blake2b(digest_size=KEY_BYTES, person=b"client").copy  # As in `keys.key_of`.


class ClientRecord(NamedTuple):
    """The record of a client network. Times are in milliseconds of cluster time."""

    last: int
    """The time of the last write."""
    expires: int
    counted: int
    """The time of the last pass that counted."""
    sequence: int
    """The client's sequence number in the table `allowed`, or 0 if the client is not in that table.

    In a node's local table, this field instead holds the time at which the node started counting the client locally.
    """
    passes: int
    """The number of counted passes."""
    served: int
    """The number of mails that passed because the client is allowed."""
    network: bytes
    """The client's network. It is empty under the setting `privacy`."""

    def pack(self) -> bytes:
        return _CLIENT.pack(*self[:-1]) + self.network

    @classmethod
    def unpack(cls, row: bytes) -> ClientRecord:
        return tuple.__new__(cls, (*_CLIENT.unpack_from(row), row[_CLIENT.size :]))  # As in `Record.unpack`.

    def is_allowed(self, time: int, needed: int) -> bool:
        """Return True if the client's mail skips the wait. `needed` is the setting `auto_allow`."""
        return 0 < needed <= self.passes and self.sequence > 0 and time < self.expires

    def count_served(self, time: int, life: int) -> ClientRecord:
        """Return the record updated for one more mail that passed because the client is allowed."""
        _, expires, counted, sequence, passes, served, network = self  # `_replace` takes four times as long.
        return tuple.__new__(
            ClientRecord, (time, max(expires, time + life), counted, sequence, passes, served + 1, network)
        )


def count_pass(old: ClientRecord | None, network: bytes, time: int, life: int) -> ClientRecord | None:
    """Return the client's record after a triplet's first pass, or None if the pass is too soon to count."""
    if old is None or time >= old.expires:
        return ClientRecord(time, time + life, time, 0, 1, 0, network)
    if time - old.counted < HOUR_MS:
        return None
    passes = min(old.passes + 1, PASSES_MAX)
    return old._replace(last=time, expires=max(old.expires, time + life), counted=time, passes=passes, network=network)


def join(one: ClientRecord, other: ClientRecord) -> ClientRecord:
    """Merge two copies by taking the maximum of each field. Commutative, associative and idempotent."""
    return ClientRecord._make(map(max, zip(one, other, strict=True)))


@lru_cache(maxsize=_KEYS_KEPT)
def client_key(network: bytes) -> bytes:
    """Return the key of a client network, which differs from the key of every triplet."""
    hashed = _new_hash()
    hashed.update(network)
    return hashed.digest()


def count(tables: Tables, key: bytes, network: bytes, time: int, life: int, needed: int) -> int | None:
    """Count a triplet's first pass for its client.

    Return the client's expiry time if its row is new and must be added to the expiry index, and None otherwise.
    """
    row = tables.get(CLIENTS, key)
    old = None if row is None else ClientRecord.unpack(row)
    client = count_pass(old, network, time, life)
    if client is None:
        return None
    if old is not None and time >= old.expires:
        _withdraw(tables, old)
    if client.passes >= needed:
        # A client that is in `allowed` but still had to wait needs a new position there, because the nodes dropped it
        # from memory while `auto_allow` required more passes.
        client = _withdraw(tables, client)
    return _write(tables, key, client, needed, row is None)


def merge_client(tables: Tables, key: bytes, client: ClientRecord, time: int, life: int, needed: int) -> int | None:
    """Merge a client record that a node counted locally.

    Return the client's expiry time if its row is new and must be added to the expiry index, and None otherwise.
    """
    row = tables.get(CLIENTS, key)
    old = None if row is None else ClientRecord.unpack(row)
    client = client._replace(
        last=min(client.last, time),
        counted=min(client.counted, time),
        expires=min(client.expires, time + life),
        sequence=0,
    )
    if old is not None and time < old.expires:
        client = join(old, client)
        if old.passes < needed <= client.passes:  # The client needs a new position in `allowed`, as in `count`.
            client = _withdraw(tables, client)
    elif old is not None:
        _withdraw(tables, old)
    return _write(tables, key, client, needed, row is None)


def serve(tables: Tables, key: bytes, time: int, life: int, needed: int) -> bool:
    """Count a mail from an allowed client, and renew its record. Return False if the client is not allowed."""
    row = tables.get(CLIENTS, key)
    if row is None:
        return False
    client = ClientRecord.unpack(row)
    if not client.is_allowed(time, needed):
        return False
    tables.put(CLIENTS, key, client.count_served(time, life).pack())
    return True


def forget_client(tables: Tables, key: bytes, row: bytes, time: int) -> None:
    """Reset a client. Its row remains, without the network, until the expiry index reaches it."""
    _withdraw(tables, ClientRecord.unpack(row))
    tables.put(CLIENTS, key, ClientRecord(time, time, time, 0, 0, 0, b"").pack())


def remove_client(tables: Tables, key: bytes, row: bytes) -> None:
    _withdraw(tables, ClientRecord.unpack(row))
    sequence, held, allowed = _counts(tables)
    tables.put(STATE, COUNTS, _COUNTS.pack(sequence, held - 1, allowed))
    tables.delete(CLIENTS, key)


def read_client(tables: ReadTables, network: bytes) -> ClientRecord | None:
    """Return the record of a client network, expired or not."""
    row = tables.get(CLIENTS, client_key(network))
    return None if row is None else ClientRecord.unpack(row)


def read_allowed(tables: ReadTables, after: int, limit: int) -> tuple[list[bytes], int]:
    """Return up to `limit` keys from `allowed` after sequence number `after`, and the last sequence number read."""
    rows = tables.scan(ALLOWED, NUMBER.pack(after + 1), limit=limit)
    return [key for _, key in rows], NUMBER.unpack(rows[-1][0])[0] if rows else after


def read_client_counts(tables: ReadTables) -> tuple[int, int]:
    """Return the counts of all clients and of allowed clients, including expired ones not yet deleted."""
    _, held, allowed = _counts(tables)
    return held, allowed


def inspect_client(key: bytes, value: bytes) -> None:
    client = ClientRecord.unpack(value)
    if len(key) != KEY_BYTES or not client.counted <= client.last <= client.expires:
        raise ValueError("the client's times are out of order")
    if client.network and client_key(client.network) != key:
        raise ValueError("the client is not that of its network")


def decode_client(key: bytes, row: bytes) -> ClientRecord:
    """Decode a client's row. Raises `ValueError` or `struct.error` if it is corrupt."""
    inspect_client(key, row)
    return ClientRecord.unpack(row)


def inspect_allowed(key: bytes, value: bytes) -> None:
    if len(key) != NUMBER.size or len(value) != KEY_BYTES:
        raise ValueError("the row holds no client's key")


def _write(tables: Tables, key: bytes, client: ClientRecord, needed: int, new: bool) -> int | None:
    """Write a client's row. Return its expiry time if the row is `new`, and None otherwise.

    A client with enough passes is also added to `allowed`, unless that table is full.
    """
    sequence, held, allowed = before = _counts(tables)
    if 0 < needed <= client.passes and client.sequence == 0 and allowed < ALLOWED_MAX:
        sequence = sequence + 1
        allowed = allowed + 1
        client = client._replace(sequence=sequence)
        tables.put(ALLOWED, NUMBER.pack(sequence), key)
    after = (sequence, held + new, allowed)
    if after != before:
        tables.put(STATE, COUNTS, _COUNTS.pack(*after))
    tables.put(CLIENTS, key, client.pack())
    return client.expires if new else None


def _withdraw(tables: Tables, client: ClientRecord) -> ClientRecord:
    """Remove a client from `allowed`, if it is there."""
    if not client.sequence:
        return client
    sequence, held, allowed = _counts(tables)
    tables.delete(ALLOWED, NUMBER.pack(client.sequence))
    tables.put(STATE, COUNTS, _COUNTS.pack(sequence, held, allowed - 1))
    return client._replace(sequence=0)


def _counts(tables: ReadTables) -> tuple[int, int, int]:
    """Return the last sequence number in `allowed`, the number of clients, and the number of allowed clients."""
    row = tables.get(STATE, COUNTS)
    return (0, 0, 0) if row is None else _COUNTS.unpack(row)
