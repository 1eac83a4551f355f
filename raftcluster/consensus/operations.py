"""Operations, the log entries that hold them, and the ring of results that makes each happen once.

An *operation* is one or more commands of a node's callers to one state machine, under one id that it keeps when it is sent
again; or, with the feature `id-per-command`, under an id each, which stands for as many operations of one command. Each command
succeeds or fails by itself. An *entry* holds all operations that have reached the leader since the last one, under one stamp of cluster time::

    entry      = 0x00, stamp (8 bytes, big endian, milliseconds), msgpack [operation, ...]
    operation  = msgpack bytes of [machine, id, submit_index, [command, ...]]

The leader joins packed operations without reading them, so a malformed one affects no other.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate, chain, repeat
from struct import Struct
from typing import Any, NamedTuple

from raftcluster import limits
from raftcluster.codec import PLAIN, Value, pack, pack_each, unpack, unpack_items
from raftcluster.errors import FrameError, OutcomeUnknown, RaftclusterError, Rejected
from raftcluster.machine import ReadTables, Tables

REGULAR = b"\x00"
NO_OP = b"\x01"
STAMP_BYTES = 8
ID_BYTES = 16
TEXT_BYTES = (100, 1_200, 400, 800)
"""Greatest length of a rejection's code, message, subject and remedy."""
DEPTH = 512
"""Greatest nesting of an operation."""

_KEY_TYPE = re.compile(r"a key of ([^\W\d]\w*) bytes in ('\w+')")
"""The stored rejection of a write whose key is not bytes. It must equal that of released nodes; callers get a clear one."""
_CONTAINER_TYPES = (list, dict)
_CONTAINERS = frozenset(_CONTAINER_TYPES)

DONE, REJECTED, FAILED, UNKNOWN = 0, 1, 2, 3
"""First element of a result: the command succeeded; the machine rejected it; the machine failed; the results are no longer kept."""
UNREADABLE = 4
"""Never stored: callers get it for a DONE whose value is kept as it was packed, and cannot be unpacked."""

Result = list[Any]
"""[DONE, value] | [REJECTED, code, message, subject, remedy] | [FAILED, exception name] | [UNKNOWN] | [UNREADABLE]"""


class Operation(NamedTuple):
    """Commands to one state machine that are sent together."""

    machine: str
    id: bytes
    """16 bytes; or the ids of all commands, joined."""
    submit_index: int
    """The index that the sending node had applied when it first sent the operation. One whose index is below the ring's floor
    is not executed: an earlier copy may have been, and its results are forgotten."""
    commands: list[Value]
    """Invariant: at least one, at most `OPERATION_COMMANDS`."""


def split_ids(joined: bytes) -> tuple[bytes, ...]:
    """The ids in `Operation.id`."""
    return _ids_format(len(joined) // ID_BYTES).unpack(joined)


@lru_cache(limits.OPERATION_COMMANDS)
def _ids_format(count: int) -> Struct:
    return Struct(f"{ID_BYTES}s" * count)


def encode_operation(operation: Operation) -> bytes:
    """Raises `Rejected` for a command that is not a plain value, or too large."""
    try:
        packed = pack(list(operation))
        if {*map(type, operation.commands)} != {bytes}:
            # What fails here, every node would skip without a result.
            received = unpack(packed, limit_bytes=len(packed))
            if len(packed) > DEPTH and _is_too_deep(received):
                raise ValueError(f"it nests deeper than {DEPTH}")
    except Exception as error:  # a caller's object may raise anything
        text = f"the command is no plain value: {error}".encode("utf-8", "backslashreplace").decode()
        raise _refused("value", text, operation, PLAIN) from error
    if len(packed) > limits.OPERATION_BYTES:
        text = f"{len(packed)} bytes where at most {limits.OPERATION_BYTES} are allowed"
        raise _refused("too-large", text, operation, "send less")
    return packed


def _refused(code: str, message: str, operation: Operation, remedy: str) -> Rejected:
    error = Rejected(message, subject=operation.machine, remedy=remedy)
    error.code = code
    return error


def decode_operation(packed: bytes) -> Operation | None:
    """None for anything else, on every node alike.

    That includes values that nest too deeply: a machine could reach the interpreter's recursion limit on one node, and not on
    another that calls it from fewer frames.
    """
    try:
        value = unpack(packed, limit_bytes=limits.ENTRY_BYTES)
    except FrameError as error:
        _raise_if_local(error)
        return None
    if not isinstance(value, list) or len(value) != 4:
        return None
    if len(packed) > DEPTH and _is_too_deep(value):
        return None
    machine, ident, submit_index, commands = value
    if (
        isinstance(machine, str)
        and isinstance(ident, bytes)
        and type(submit_index) is int
        and isinstance(commands, list)
        and 0 < len(commands) <= limits.OPERATION_COMMANDS
        and len(ident) in (ID_BYTES, ID_BYTES * len(commands))
    ):
        return tuple.__new__(Operation, value)  # half the cost of `Operation(*value)`
    return None


def _is_too_deep(value: Value) -> bool:
    level: list[Value] = [value]
    for _ in range(DEPTH):
        if _CONTAINERS.isdisjoint(map(type, level)):  # fast: most operations are flat
            return False
        deeper: list[Value] = []
        for item in level:
            if isinstance(item, _CONTAINER_TYPES):
                deeper += chain(item, item.values()) if isinstance(item, dict) else item
        level = deeper
    return True


def encode_entry(stamp: int, operations: list[bytes]) -> bytes:
    """Without the type byte, which the engine prepends."""
    return stamp.to_bytes(STAMP_BYTES, "big") + pack(operations)


def entry_stamp(command: bytes) -> int | None:
    """The stamp of an entry, at most `TIME_MS`; None for entries without one (no-op, membership, malformed)."""
    if command[:1] != REGULAR or len(command) < 1 + STAMP_BYTES:
        return None
    return min(int.from_bytes(command[1 : 1 + STAMP_BYTES], "big"), limits.TIME_MS)


def entry_operations(command: bytes) -> list[bytes]:
    """The packed operations of a stamped entry; none if it is malformed."""
    try:
        value = unpack(command[1 + STAMP_BYTES :])
    except FrameError as error:
        _raise_if_local(error)
        return []
    return [item for item in value if isinstance(item, bytes)] if isinstance(value, list) else []


def _raise_if_local(error: FrameError) -> None:
    """A malformed value is malformed on every node and skipped; a lack of memory is this node's own and must stop it."""
    if isinstance(error.__cause__, MemoryError):
        raise error.__cause__


def error_of(result: Result) -> RaftclusterError | None:
    """The caller's error for a result; None if it holds a value."""
    kind = result[0]
    if kind == DONE:
        return None
    if kind == REJECTED:
        _, code, message, subject, remedy = result
        if found := _KEY_TYPE.fullmatch(str(message)):
            message, remedy = f"a key in {found[2]} is {found[1]}, not bytes", "encode it"
        error = Rejected(message, subject=subject, remedy=remedy)
        error.code = code
        return error
    if kind == FAILED:
        remedy = "this is a defect of the machine: see the node's log"
        error = Rejected(f"the state machine failed: {result[1]}", subject="state machine", remedy=remedy)
        error.code = "machine-failed"
        return error
    if kind == UNREADABLE:
        text = "the command was applied, but its result is no plain value and cannot be kept"
        lost = OutcomeUnknown(text, subject="result", remedy=f"do not repeat it; in the results of `apply`, {PLAIN}")
        lost.code = "unreadable-result"
        return lost
    return OutcomeUnknown(
        "the request is older than the results that are kept", subject="request", remedy="read, then decide"
    )


def rejection(error: Rejected) -> Result:
    """The result for an error of a machine, whose texts may quote a whole command: they are cut, and made encodable."""
    texts = (error.code, error.message, error.subject, error.remedy)
    return [REJECTED, *(_cut(text, most) for text, most in zip(texts, TEXT_BYTES, strict=True))]


def _cut(text: object, most: int) -> str:
    return str(text)[:most].encode("utf-8", "backslashreplace")[:most].decode("utf-8", "ignore")


class Ring:
    """The results of the last operations, evicted in log order. Part of the tables, so of snapshots and digests.

    A row holds the results of an entry under its log index: a row per operation would cost a random write each.
    """

    MACHINE = "engine"
    TABLE = "ring"

    def __init__(self, capacity: int = limits.RING_RESULTS) -> None:
        self._capacity = capacity
        """Greatest number of results."""
        self._results: dict[bytes, bytes] = {}
        """Id -> packed results. The garbage collector does not traverse bytes, as it would lists."""
        self._rows: deque[tuple[int, tuple[bytes, ...], int]] = deque()
        """(log index, ids, number of results)"""
        self._held = self._bytes = 0
        """Number and size of the results."""
        self.floor = 0
        """Lowest log index whose results are all kept."""

    def load(self, tables: ReadTables) -> None:
        """Fill from the tables."""
        self._results.clear()
        self._rows.clear()
        self._held = self._bytes = self.floor = 0
        start = b""
        while rows := tables.scan(self.TABLE, start, None, limits.SCAN_ROWS):
            for key, row in rows:
                if key == b"floor":
                    (self.floor,) = self.row(key, row)
                else:
                    items = self.row(key, row)
                    ids, counts, packed = ([item[column] for item in items] for column in range(3))
                    self._keep(int.from_bytes(key, "big"), tuple(ids), sum(counts), packed)
            start = rows[-1][0] + b"\0"

    @staticmethod
    def row(key: bytes, row: bytes) -> list[Any]:
        """Decode a row: its (id, number of results, packed results); the number in the row "floor".

        Raises `FrameError` for anything else, since rows arrive with snapshots.
        """
        value = unpack(row, limit_bytes=limits.VALUE_BYTES)
        if key == b"floor" and type(value) is int and 0 <= value < 2**62:
            return [value]
        if len(key) == STAMP_BYTES and isinstance(value, list) and all(map(_are_results, value)):
            return value
        raise FrameError(f"row {key!r:.40} is none of a ring", subject="snapshot")

    @classmethod
    def inspect(cls, table: str, key: bytes, value: bytes) -> None:
        """See `machine.Inspectable`."""
        cls.row(key, value)

    def get(self, ident: bytes) -> list[Result] | None:
        """The results of the operation with this id, one per command; None if they are not kept."""
        packed = self._results.get(ident)
        return None if packed is None else unpack_items(packed, [UNREADABLE])

    def has_any(self, ids: Iterable[bytes]) -> bool:
        """True if results are kept for one of these ids."""
        return not self._results.keys().isdisjoint(ids)

    def __len__(self) -> int:
        return self._held

    def add(self, index: int, new: Mapping[bytes, Sequence[Result]], tables: Tables) -> None:
        """Keep the results of the entry at `index`, and evict the oldest beyond the capacity."""
        if not new:
            return
        counts, packed = list(map(len, new.values())), pack_each(new.values())
        if sum(map(len, packed)) > limits.ENTRY_RESULT_BYTES:  # rejections, which `apply` does not count
            kept = sum(size <= limits.ENTRY_RESULT_BYTES for size in accumulate(map(len, packed)))
            packed[kept:] = pack_each([[UNKNOWN]] * count for count in counts[kept:])
        tables.put(self.TABLE, index.to_bytes(8, "big"), pack(list(zip(new, counts, packed, strict=True))))
        self._keep(index, tuple(new), sum(counts), packed)
        self._evict(tables)

    def _evict(self, tables: Tables) -> None:
        while (self._held > self._capacity or self._bytes > limits.RING_BYTES) and len(self._rows) > 1:
            oldest, idents, count = self._rows.popleft()
            self._held -= count
            self._bytes -= sum(map(len, map(self._results.pop, idents, repeat(b""))))
            tables.delete(self.TABLE, oldest.to_bytes(8, "big"))
            self.floor = oldest + 1
            tables.put(self.TABLE, b"floor", pack(self.floor))

    def _keep(self, index: int, ids: tuple[bytes, ...], count: int, packed: list[bytes]) -> None:
        self._rows.append((index, ids, count))
        self._held += count
        self._bytes += sum(map(len, packed))
        self._results.update(zip(ids, packed, strict=True))


def _are_results(item: Any) -> bool:
    """True for (id, number of results, packed results)."""
    if type(item) is not list or len(item) != 3 or type(item[0]) is not bytes or type(item[2]) is not bytes:
        return False
    results = unpack_items(item[2], [UNREADABLE])
    return (
        len(item[0]) == ID_BYTES and type(results) is list and len(results) == item[1] and all(map(_is_result, results))
    )


def _is_result(result: Any) -> bool:
    kinds = ((2, [DONE]), (5, [REJECTED]), (2, [FAILED]), (1, [UNKNOWN]), (1, [UNREADABLE]))
    return type(result) is list and (len(result), result[:1]) in kinds
