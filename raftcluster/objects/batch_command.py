"""The command that carries many calls of one method, and its execution in a node.

    command    ["METHOD.batch", [group, ...], padding]
    group      [number of calls, {parameter: [argument, ...]}]    neighbouring calls that name the same parameters
    result     [[result of each call], {position: [code, message, subject, remedy]}]

The calls run in their order. One that is rejected is undone, and has None as its result and its texts in the dict.

The command may end before its last call, and its result then has fewer items. It ends before a call whose outcome would
make the result too large to be kept, whose arguments do not fit, or that fails with another error than `Rejected`. That
call has changed nothing. The caller sends the rest again, and sends a call that cannot even be the first one as a usual
command. So each unusual call gets exactly the outcome that it would get without a batch.

Release 0.2 rejects this command as malformed. So does `consensus.applier`, until `FEATURE` is enabled.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any, Final

from raftcluster.codec import Value, pack
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.confinement import HOST_FAULTS
from raftcluster.internal.feature_gate import CORE_FEATURES
from raftcluster.internal.machine_parts import stored_texts
from raftcluster.objects.encoding import Encoding
from raftcluster.objects.methods import Signature

FEATURE: Final = CORE_FEATURES.feature_of["engine rule batch"]

COMMAND_CALLS: Final = 1_024
"""One command runs at most this many calls, because all other calls wait meanwhile. All nodes must agree on it."""
COMMAND_BYTES: Final = limits.OPERATION_BYTES // 2
"""The arguments in a command of several calls may together be this large."""
CALL_BYTES: Final = 32
"""A command is padded to this many bytes for each call. So the size of a log entry bounds the number of its calls."""
OUTCOME_BYTES: Final = limits.RESULT_BYTES - 32
"""The outcomes in a result may together be this large. The rest is for their lists. All nodes must agree on it."""

_SUFFIX: Final = ".batch"
"""This follows the method's name, so that the request id of a batch does not answer for a single call."""
_NUMBER_BYTES: Final = 9
_NUMBERS: Final = frozenset({type(None), bool, int, float})
"""A packed value of these types has at most `_NUMBER_BYTES`, so it need not be packed to be counted."""

Arguments = dict[str, Value]
"""The encoded arguments of one call, by the names of their parameters."""


def is_batch(command: Value) -> bool:
    """Return whether `command` has the outer form of this module's command."""
    if type(command) is not list or len(command) != 3:
        return False
    name, groups, _ = command
    return type(name) is str and name.endswith(_SUFFIX) and type(groups) is list


def method_of(command: Value) -> str:
    """Return the name of the method that a batch calls."""
    name: str = command[0]
    return name.removesuffix(_SUFFIX)


def batch_command(method: str, calls: Sequence[Arguments]) -> Value:
    """Return the command for the first of these calls: as many as fit it, and at least one."""
    while True:
        groups = _to_groups(calls)
        size = len(pack(groups))
        if size <= COMMAND_BYTES or len(calls) == 1:
            return [method + _SUFFIX, groups, bytes(max(0, CALL_BYTES * len(calls) - size))]
        calls = calls[: max(1, len(calls) * COMMAND_BYTES // size)]


def _to_groups(calls: Sequence[Arguments]) -> list[Value]:
    groups = []
    for names, neighbours in groupby(calls, tuple):
        rows = list(neighbours)
        groups.append([len(rows), {name: list(map(itemgetter(name), rows)) for name in names}])
    return groups


def calls_in(command: Value) -> Iterator[Arguments]:
    """Yield the arguments of each call. They share their values with `command`, and end before a malformed group."""
    _, groups, _ = command
    for count, columns in _well_formed(groups):
        for position in range(count):
            yield {name: column[position] for name, column in columns.items()}


def has_arguments_for(command: Value, parameters: Set[str]) -> bool:
    """Return whether a call in `command` has an argument for one of these parameters."""
    _, groups, _ = command
    return not all(parameters.isdisjoint(columns) for _, columns in _well_formed(groups))


def keep_first(command: Value, calls: int) -> None:
    """Remove all but this many calls from `command`."""
    kept = list(calls_in(command))[:calls]
    command[1] = _to_groups(kept)


def add_defaults(command: Value, defaults: Arguments) -> None:
    """Give each call in `command` those of these arguments that it lacks."""
    command[1] = _to_groups([{**defaults, **given} for given in calls_in(command)])


def _well_formed(groups: list[Value]) -> Iterator[tuple[int, dict[str, list[Value]]]]:
    """Yield the groups, and end before one that is malformed or that exceeds `COMMAND_CALLS`."""
    room = COMMAND_CALLS
    for group in groups:
        if type(group) is not list or len(group) != 2:
            return
        count, columns = group
        if type(count) is not int or not 0 < count <= room or type(columns) is not dict:
            return
        if not all(type(column) is list and len(column) == count for column in columns.values()):
            return
        room -= count
        yield count, columns


def _decoded(encoding: Encoding, column: list[Value]) -> Iterable[Any]:
    """Return the arguments for one parameter. Each is decoded only when its call is due, since that may raise."""
    return column if encoding.scalars.issuperset(map(type, column)) else map(encoding.decode, column)


class BatchExecution:
    """Runs the calls of one command. Only the tick thread uses it."""

    def __init__(self, method: Signature, kind: type, attributes: dict[str, Any], tables: Any) -> None:
        """Prepare to call `method` on instances of `kind` that have these `attributes`.

        `tables` are those of `apply`, which can undo their last writes: see `storage.overlay.TableWriter`.
        """
        self._method = method
        self._kind = kind
        self._attributes = attributes
        self._tables = tables
        self._results: list[Value] = []
        self._rejections: dict[int, list[str]] = {}
        self._bytes = 0
        """The outcomes have at most this size so far."""

    def run(self, command: Value) -> Value:
        """Run as many of the calls as possible, and return the result of the command."""
        _, groups, _ = command
        for count, columns in _well_formed(groups):
            end = len(self._results) + count
            try:
                self._run_group(count, columns)
            except HOST_FAULTS:
                raise
            except BaseException:  # noqa: BLE001 - The call is sent again by itself, and its caller then gets the error.
                break
            if len(self._results) < end:
                break
        return [self._results, self._rejections]

    def _run_group(self, count: int, columns: dict[str, list[Value]]) -> None:
        """Run the calls of one group. If it raises or returns early, the call at which it has ended is undone."""
        function, encodings = self._method.taking(list(columns))
        decoded = list(map(_decoded, encodings, columns.values()))
        encode: Callable[[Any], Value] = self._method.encode_result
        kind = self._kind
        attributes = self._attributes
        count_writes = self._tables.count_writes
        results = self._results
        calls = zip(*decoded, strict=False) if decoded else repeat((), count)
        for arguments in calls:
            owner: Any = object.__new__(kind)  # As in a usual command, no call finds what another has left in `self`.
            owner.__dict__.update(attributes)
            earlier_writes = count_writes()
            try:
                result = encode(function(owner, *arguments))
                self._bytes += _NUMBER_BYTES if type(result) in _NUMBERS else len(pack(result))
            except BaseException as error:
                self._tables.undo_writes(earlier_writes)
                if isinstance(error, HOST_FAULTS) or not isinstance(error, Rejected):
                    raise
                if self._keep_rejection(error):
                    continue
                return
            if self._bytes > OUTCOME_BYTES:
                self._tables.undo_writes(earlier_writes)
                return
            results.append(result)

    def _keep_rejection(self, error: Rejected) -> bool:
        """Make `error` the outcome of the next call. Returns False if the result has no room for it."""
        texts = stored_texts(error)
        self._bytes += _NUMBER_BYTES + len(pack(texts))
        if self._bytes > OUTCOME_BYTES:
            return False
        self._rejections[len(self._results)] = texts
        self._results.append(None)
        return True
