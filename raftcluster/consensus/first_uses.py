"""Finds for which state machine and method a request id was first used, so that the id answers for no other.

The ring keeps only the result of an id, and its rows must stay as released nodes write them. So each node keeps the
entries of those results in memory, and reads the first use from there. It has the entries that it has applied since its
start, and those that were in its log then. An id of any other entry is taken for a repetition, as by released nodes.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.consensus.capabilities import has_methods
from raftcluster.consensus.operations import Operation, Ring, decode_operation, entry_operations, split_ids
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.machine import StateMachine

ID_REUSED: Final = "id-reused"
"""A command is rejected with this code if its request id belongs to another state machine or method."""
FIRST_USE_BYTES: Final = 16 * limits.MIB
"""The kept entries may together be this large. That covers the whole ring, unless commands exceed 256 bytes."""
DECODED_ENTRIES: Final = 4
"""This many entries stay decoded, because commands that were sent together are often repeated together."""
NAME_CHARACTERS: Final = 80
"""Names are cut to this length, because a malformed command may have one of any size."""


class _Use(NamedTuple):
    """Says what a command is for."""

    machine: str
    method: str
    """This is empty if the command names no method."""

    def __str__(self) -> str:
        return ascii(f"{self.machine}.{self.method}" if self.method else self.machine)


class FirstUses:
    """Holds the entries whose results the ring keeps. Runs on the tick thread.

    Few ids are ever repeated. So `keep` only stores a reference, and all other work waits until an id is looked up.
    """

    def __init__(self, ring: Ring) -> None:
        self._ring = ring
        self.executed: dict[bytes, Operation] = {}
        """The applier puts the operations here that it has executed in the last entry, by id."""
        self._with_methods: set[str] = set()
        self._entries: OrderedDict[int, bytes] = OrderedDict()
        """Holds the command of each entry by its index, the oldest first."""
        self._bytes = 0
        """The kept commands have this size."""
        self._index_of: dict[bytes, int] = {}
        """Maps each id to the entry in which it was new, for the entries up to `_indexed`."""
        self._indexed = 0
        self._uses_in = lru_cache(DECODED_ENTRIES)(self._decode)

    def use(self, machines: Sequence[StateMachine]) -> None:
        """Tell the methods of these machines apart, as far as they have any.

        A machine has methods if its attribute `_has_methods` says that each command is a list that begins with the name
        of one. The commands of other machines may begin with an argument, so only the machine itself is compared.
        """
        self._with_methods = {machine.name for machine in machines if has_methods(machine)}
        self._uses_in.cache_clear()

    def keep(self, index: int, command: bytes) -> None:
        """Keep an applied entry. Forget those whose results are gone, and the oldest beyond the limit."""
        entries = self._entries
        entries[index] = command
        self._bytes += len(command)
        while entries and (self._bytes > FIRST_USE_BYTES or next(iter(entries)) < self._ring.floor):
            _, oldest = entries.popitem(last=False)
            self._bytes -= len(oldest)

    def is_just_executed(self, ident: bytes, machine: str, commands: list[Value]) -> bool:
        """Return True if the last entry had the first use of `ident`, and for the same machine and methods.

        That is the usual case, in which no command needs `refusal`.
        """
        operation = self.executed.get(ident)
        if operation is None or operation.machine != machine:
            return False
        if machine not in self._with_methods:
            return True
        return [*map(_method_of, operation.commands)] == [*map(_method_of, commands)]

    def refusal(self, ident: bytes, machine: str, command: Value) -> Rejected | None:
        """Return the error for this command if `ident` was first used for another machine or method, else None."""
        first = self._first_use(ident)
        if first is None:
            return None
        present = self._use_of(machine, command)
        is_other_method = present.method and first.method and present.method != first.method
        if present.machine == first.machine and not is_other_method:
            return None
        error = Rejected(
            f"the request id of {present} was used for {first} before",
            subject="request id",
            remedy="make the same calls in the same order in each attempt, and give other work another id",
        )
        error.code = ID_REUSED
        return error

    def index_of(self, ident: bytes) -> int:
        """Return the index of the entry in which `ident` was first used, or 0 if that is not known."""
        if len(self._index_of) > 2 * limits.RING_RESULTS:  # Most of these ids are forgotten, so start over.
            self._index_of = {}
            self._indexed = 0
        for index, ids in self._ring.ids_after(self._indexed):
            self._index_of.update(dict.fromkeys(ids, index))
            self._indexed = index
        return self._index_of.get(ident, 0)

    def _first_use(self, ident: bytes) -> _Use | None:
        command = self._entries.get(self.index_of(ident))
        return None if command is None else self._uses_in(command).get(ident)

    def _decode(self, entry_command: bytes) -> dict[bytes, _Use]:
        """Return the first use of each id in an entry."""
        uses: dict[bytes, _Use] = {}
        for operation in filter(None, map(decode_operation, entry_operations(entry_command))):
            for ident, command in zip(split_ids(operation.id), operation.commands, strict=False):
                uses.setdefault(ident, self._use_of(operation.machine, command))
        return uses

    def _use_of(self, machine: str, command: Value) -> _Use:
        method = _method_of(command) if machine in self._with_methods else ""
        return _Use(machine[:NAME_CHARACTERS], method[:NAME_CHARACTERS])


def _method_of(command: Value) -> str:
    """Return the name with which a command begins. It is empty for a malformed command."""
    return command[0] if type(command) is list and command and type(command[0]) is str else ""
