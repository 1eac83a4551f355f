"""The command that carries many calls of one method, and its execution in a node.

    command    ["METHOD.batch", [group, ...], padding]
    group      [number of calls, {parameter: [argument, ...]}]    consecutive calls that name the same parameters
    result     [[result of each call], {position: [code, message, subject, remedy]}]

The calls run in order. A rejected call is undone. Its result is None, and its error strings go into the dict.

The command may stop early, in which case its result has fewer items. It stops before a call whose outcome would make
the result too large to store, whose arguments do not fit, or that fails with an error that is no refusal. That call
changes nothing. The caller resends the remaining calls, and if even the first of them cannot run in a batch, sends that
one as an ordinary command. Every unusual call therefore gets exactly the outcome it would get without a batch.

Until `FEATURE` is enabled, `consensus.applier` rejects this command as malformed.

This module is pure: it uses no clock and does no input or output.
"""

__lazy_modules__ = ["raftcluster.objects.encoding", "raftcluster.objects.methods"]

from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any, Final

from raftcluster.codec import Value, pack
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.internal.machines.confinement import HOST_FAULTS, has_consistent_results, may_depend_on_host
from raftcluster.internal.machines.feature_gate import CORE_FEATURES
from raftcluster.internal.machines.machine_parts import TEXT_BYTES, stored_texts
from raftcluster.objects.encoding import Encoding
from raftcluster.objects.methods import Signature

FEATURE: Final = CORE_FEATURES.feature_of["engine rule batch"]

COMMAND_CALLS: Final = 1_024
"""Maximum number of calls in one batch command. Must be the same on all nodes.

The limit is needed because the node does nothing else while it applies a command.
"""
COMMAND_BYTES: Final = limits.OPERATION_BYTES // 2
"""Maximum total size of the arguments in a command with several calls."""
CALL_BYTES: Final = 32
"""A command is padded to at least this many bytes per call, so that a log entry's size bounds its number of calls."""
OUTCOME_BYTES: Final = limits.RESULT_BYTES - 32
"""Maximum total size of the outcomes in a result, which leaves room for the enclosing containers.

Must be the same on all nodes.
"""

_SUFFIX: Final = ".batch"
"""Suffix added to the method name in a batch command.

It lets the cluster detect that the same request id was used for both a batch and a single call.
"""
_NUMBER_BYTES: Final = 9
_LONGEST_REFUSAL_BYTES: Final = len(pack(["x" * each for each in TEXT_BYTES]))
_NUMBERS: Final = frozenset({type(None), bool, int, float})
"""Types that pack to at most `_NUMBER_BYTES`, so their size can be counted without packing."""

Arguments = dict[str, Value]
"""The encoded arguments of one call, by parameter name."""


def is_batch(command: Value) -> bool:
    """Return whether `command` has the outer shape of a batch command."""
    if type(command) is not list or len(command) != 3:
        return False
    name, groups, _ = command
    return type(name) is str and name.endswith(_SUFFIX) and type(groups) is list


def method_of(command: Value) -> str:
    """Return the name of the method that a batch calls."""
    name: str = command[0]
    return name.removesuffix(_SUFFIX)


def batch_command(method: str, calls: Sequence[Arguments]) -> Value:
    """Return a batch command for as many of the leading `calls` as fit, but at least one."""
    while True:
        groups = _to_groups(calls)
        size = len(pack(groups))
        if size <= COMMAND_BYTES or len(calls) == 1:
            return [method + _SUFFIX, groups, bytes(max(0, CALL_BYTES * len(calls) - size))]
        calls = calls[: max(1, len(calls) * COMMAND_BYTES // size)]


def _to_groups(calls: Sequence[Arguments]) -> list[Value]:
    groups = []
    for names, neighbors in groupby(calls, tuple):
        rows = list(neighbors)
        groups.append([len(rows), {name: list(map(itemgetter(name), rows)) for name in names}])
    return groups


def calls_in(command: Value) -> Iterator[Arguments]:
    """Yield the arguments of each call, stopping at a malformed group. Values are shared with `command`."""
    _, groups, _ = command
    for count, columns in _well_formed(groups):
        for position in range(count):
            yield {name: column[position] for name, column in columns.items()}


def has_arguments_for(command: Value, parameters: Set[str]) -> bool:
    """Return whether a call in `command` has an argument for one of these parameters."""
    _, groups, _ = command
    return not all(parameters.isdisjoint(columns) for _, columns in _well_formed(groups))


def keep_first(command: Value, calls: int) -> None:
    """Truncate `command` in place to its first `calls` calls."""
    kept = list(calls_in(command))[:calls]
    command[1] = _to_groups(kept)


def add_defaults(command: Value, defaults: Arguments) -> None:
    """Add `defaults` in place to each call in `command`, for the arguments that the call omits."""
    command[1] = _to_groups([{**defaults, **given} for given in calls_in(command)])


def _well_formed(groups: list[Value]) -> Iterator[tuple[int, dict[str, list[Value]]]]:
    """Yield the groups, stopping at the first one that is malformed or would bring the total above `COMMAND_CALLS`."""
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
    """Return the decoded arguments for one parameter. Decoding may raise, so it is done lazily, call by call."""
    return column if encoding.scalars.issuperset(map(type, column)) else map(encoding.decode, column)


class BatchExecution:
    """Executor for the calls of one batch command. Used only on the tick thread."""

    def __init__(self, method: Signature, kind: type, attributes: dict[str, Any], tables: Any) -> None:
        """Prepare to call `method` on instances of `kind` that have the given `attributes`.

        `tables` are the tables that were passed to `apply`. They can undo their latest writes: see
        `storage.overlay.TableWriter`.
        """
        self._method = method
        self._kind = kind
        self._attributes = attributes
        self._tables = tables
        self._results: list[Value] = []
        self._rejections: dict[int, list[str]] = {}
        # Upper bound on the size of the outcomes so far.
        self._bytes = 0

    def run(self, command: Value) -> Value:
        """Run as many of the calls as possible, and return the result of the command."""
        _, groups, _ = command
        for count, columns in _well_formed(groups):
            end = len(self._results) + count
            try:
                self._run_group(count, columns)
            except HOST_FAULTS:
                raise
            except BaseException as error:
                if may_depend_on_host(error) and has_consistent_results():
                    raise  # The other nodes may have run the remaining calls, so these must not be sent again.
                break  # The call is sent again by itself, and its caller then gets the error.
            if len(self._results) < end:
                break
        return [self._results, self._rejections]

    def _run_group(self, count: int, columns: dict[str, list[Value]]) -> None:
        """Run the calls of one group. If this raises or returns early, the call at which it stopped is undone."""
        function, encodings = self._method.taking(list(columns))
        decoded = list(map(_decoded, encodings, columns.values(), strict=False))
        encode: Callable[[Any], Value] = self._method.encode_result
        kind = self._kind
        attributes = self._attributes
        count_writes = self._tables.count_writes
        results = self._results
        calls = zip(*decoded, strict=False) if decoded else repeat((), count)
        for arguments in calls:
            owner: Any = object.__new__(kind)  # As in a single command, no state in `self` survives a call.
            owner.__dict__.update(attributes)
            earlier_writes = count_writes()
            try:
                result = encode(function(owner, *arguments))
                self._bytes += _NUMBER_BYTES if type(result) in _NUMBERS else len(pack(result))
            except BaseException as error:
                self._tables.undo_writes(earlier_writes)
                if isinstance(error, HOST_FAULTS) or not isinstance(error, REFUSALS):
                    raise
                if self._record_rejection(error):
                    continue
                return
            if self._bytes > OUTCOME_BYTES:
                self._tables.undo_writes(earlier_writes)
                return
            results.append(result)

    def _record_rejection(self, error: RaftclusterError) -> bool:
        """Record `error` as the outcome of the next call. Return False if it does not fit in the result."""
        texts = stored_texts(error)
        size = len(pack(texts))
        if error.__context__ is not None and has_consistent_results():
            # It may quote the other exception, whose wording on this host must not decide where the batch ends.
            size = _LONGEST_REFUSAL_BYTES
        self._bytes += _NUMBER_BYTES + size
        if self._bytes > OUTCOME_BYTES:
            return False
        self._rejections[len(self._results)] = texts
        self._results.append(None)
        return True
