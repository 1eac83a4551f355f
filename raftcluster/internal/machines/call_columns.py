"""The compact form of an operation's commands, for calls of one method that name the same parameters.

    commands    [["set", {"key": "a", "value": 1}], ["set", {"key": "b", "value": 2}], ...]
    columns     {"method": "set", "calls": 2, "arguments": {"key": ["a", "b", ...], "value": [1, 2, ...]}}

Both forms stand for the same commands, so each call keeps its position, its request id and its own result. An argument
has the same depth in both. The columns save every node the unpacking and checking of a list and a dict for each call.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Iterator, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Any, Final, Self

from raftcluster.codec import Value
from raftcluster.internal import limits

LEAST_CALLS: Final = 8
"""Number of calls from which the columns save more than their setup costs."""


class CallColumns(Sequence[Value]):
    """A read-only sequence of commands `[method, {parameter: argument}]`, stored as one list for each parameter."""

    def __init__(self, method: str, calls: int, arguments: dict[str, list[Value]]) -> None:
        self.method = method
        self.arguments = arguments
        """The argument of each call, by parameter name."""
        self._calls = calls

    @classmethod
    def of(cls, commands: Sequence[Value]) -> Self | None:
        """Return the columns of `commands`, or None if they are too few, or not alike."""
        if len(commands) < LEAST_CALLS or {*map(type, commands)} != {list} or {*map(len, commands)} != {2}:
            return None
        methods, calls = zip(*commands, strict=True)
        if {*map(type, methods)} != {str} or len({*methods}) > 1 or {*map(type, calls)} != {dict}:
            return None
        names, *other_names = {*map(tuple, calls)}
        if other_names or not all(type(name) is str for name in names):
            return None
        return cls(methods[0], len(calls), {name: list(map(itemgetter(name), calls)) for name in names})

    @classmethod
    def from_plain(cls, plain: Value) -> Self | None:
        """Return the columns that `to_plain` has encoded, or None if the value is malformed."""
        match plain:
            case {"method": str(method), "calls": calls, "arguments": dict(arguments), **others} if not others:
                is_valid = type(calls) is int and 0 < calls <= limits.OPERATION_COMMANDS
                if is_valid and all(type(column) is list and len(column) == calls for column in arguments.values()):
                    return cls(method, calls, arguments)
        return None

    def to_plain(self) -> Value:
        """Return the columns as the value that an operation holds."""
        return {"method": self.method, "calls": self._calls, "arguments": self.arguments}

    def rows(self) -> list[tuple[Value, ...]]:
        """Return the arguments of each call, in the order of the parameters in `arguments`."""
        return list(zip(*self.arguments.values(), strict=True)) or [()] * self._calls

    def __len__(self) -> int:
        return self._calls

    def __iter__(self) -> Iterator[Value]:
        return ([self.method, given] for given in map(dict, map(zip, repeat(self.arguments), self.rows())))

    def __getitem__(self, position: Any) -> Value:
        if isinstance(position, slice):
            return list(self)[position]
        position = range(self._calls)[position]  # Without parameters, no column would raise the `IndexError`.
        return [self.method, {name: column[position] for name, column in self.arguments.items()}]
