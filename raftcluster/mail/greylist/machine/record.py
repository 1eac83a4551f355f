"""The record of a triplet, and the merge (`join`) of two copies of it.

A row is big-endian, and has these fields of `Record`, in order:

    8 bytes each    `first`, `last` and `expires`
    1 byte          `passed`
    1 byte          the number of nodes in `counters`
    16 bytes each   for each node, its label (8 bytes) and its counts of deferrals and passes (4 bytes each)
    variable        the packed triplet, which is absent under `privacy`

A row is packed by hand because every node reads and writes one per check, and msgpack takes eight times as long.

`join` is commutative, associative and idempotent, so copies may be merged in any order and repeatedly.
"""

from itertools import starmap
from struct import Struct
from typing import Final, NamedTuple

from raftcluster.mail.greylist.machine.rules import KEY_BYTES, key_of

RECORDS: Final = "records"

NODE_BYTES: Final = 8
COUNT_MAX: Final = 2**32 - 1
"""Value at which a counter saturates."""
NODES_MAX: Final = 255
HEAD: Final = Struct(">QQQ?B")
NODE: Final = Struct(f">{NODE_BYTES}sII")
_PASSED: Final = HEAD.size - 2
FRESH: Final = Struct(f">QQQ?B{NODE_BYTES}sII")
"""The layout of a record that has the counters of only one node."""


class Record(NamedTuple):
    """What the greylist remembers about one triplet. Times are in milliseconds of cluster time."""

    first: int  # The time of the first attempt. `join` takes the earlier one.
    last: int  # The time of the latest attempt. `join` takes the later one.
    expires: int  # From this time on, the record no longer counts. `join` takes the later one.
    passed: bool  # `join` counts the triplet as passed if either copy does.
    # (node, deferred, passed) for each node, sorted by node. `join` takes the greater counts for each node.
    counters: tuple[tuple[bytes, int, int], ...]
    triplet: bytes  # The packed triplet, or empty under `privacy`. `join` prefers a nonempty one.

    def pack(self) -> bytes:
        first, last, expires, passed, counters, triplet = self
        return HEAD.pack(first, last, expires, passed, len(counters)) + self.pack_counters() + triplet

    def pack_counters(self) -> bytes:
        return b"".join(starmap(NODE.pack, self.counters))

    @classmethod
    def unpack(cls, row: bytes) -> Record:
        first, last, expires, passed, nodes = HEAD.unpack_from(row)
        end = HEAD.size + nodes * NODE.size
        counters = tuple(NODE.iter_unpack(row[HEAD.size : end]))
        # This costs half as much as `cls(...)`.
        return tuple.__new__(cls, (first, last, expires, passed, counters, row[end:]))


def decode_record(key: bytes, row: bytes) -> Record:
    """Decode a record's row. Raises `ValueError` or `struct.error` if it is corrupt."""
    inspect_record(key, row)
    return Record.unpack(row)


def join(one: Record, other: Record) -> Record:
    counters = {node: (deferred, passed) for node, deferred, passed in one.counters}
    for node, deferred, passed in other.counters:
        known = counters.get(node, (0, 0))
        counters[node] = (max(known[0], deferred), max(known[1], passed))
    return Record(
        min(one.first, other.first),
        max(one.last, other.last),
        max(one.expires, other.expires),
        one.passed or other.passed,
        tuple((node, *counters[node]) for node in sorted(counters)),
        max(one.triplet, other.triplet),
    )


def inspect_record(key: bytes, value: bytes) -> None:
    """Raise `ValueError` or `struct.error` unless the row is a valid record."""
    first, last, expires, _, nodes = HEAD.unpack_from(value)
    end = HEAD.size + nodes * NODE.size
    if len(key) != KEY_BYTES or nodes == 0 or len(value) < end:
        raise ValueError("the record is cut short")
    if not first <= last <= expires or value[_PASSED] > 1:
        raise ValueError("the record's times are out of order")
    if nodes > 1:
        labels = [value[at : at + NODE_BYTES] for at in range(HEAD.size, end, NODE.size)]
        if labels != sorted(set(labels)):
            raise ValueError("the record's nodes are out of order")
    if len(value) > end and key_of(value[end:]) != key:
        raise ValueError("the record is not that of its triplet")


def node_label(node_id: str) -> bytes:
    """Return the label that identifies a node in records: the first bytes of its id."""
    return node_id.encode()[:NODE_BYTES].ljust(NODE_BYTES, b"\0")


def node_text(label: bytes) -> str:
    """Return a node's label as a string."""
    return label.rstrip(b"\0").decode("utf-8", "replace")
