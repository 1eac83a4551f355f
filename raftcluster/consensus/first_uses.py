"""Detection of reused request ids: an id is valid only for the state machine and method that it was first used for.

The ring keeps only the result for each id, and its rows must stay identical to those that earlier releases write. Each
node therefore keeps the log entries that produced those results in memory, and looks up an id's first use there. A node
keeps the entries that it applied since startup, and those that were in its log at startup, up to a total of
`FIRST_USE_BYTES`. An id from any other entry is treated as a retry. A result that is kept for a day records its own
first use, with the fingerprint of the call (see `chosen_results`).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.consensus.capabilities import has_methods
from raftcluster.consensus.chosen_results import ChosenResults
from raftcluster.consensus.operations import Operation, Ring, decode_operation, entry_operations, split_ids
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.host import ChosenId, fingerprint_of
from raftcluster.internal.machines.machine_parts import rejected
from raftcluster.internal.retries.fingerprints import NO_FINGERPRINT, are_different
from raftcluster.machine import StateMachine

ID_REUSED: Final = "id-reused"
"""Error code for a command whose request id belongs to another call."""
FIRST_USE_BYTES: Final = 16 * limits.MIB
"""Maximum total size of the log entries kept in memory to detect reused request ids.

This is enough for every result in the ring if the commands average at most 256 bytes.
"""
DECODED_ENTRIES: Final = 4
"""Size of the LRU cache of decoded entries. Commands that were sent together are often retried together."""
NAME_CHARACTERS: Final = 80
"""Length to which names are truncated, because a malformed command may contain a name of any size."""


class _Use(NamedTuple):
    """The machine and method that a command addresses."""

    machine: str
    method: str
    """Empty if the command names no method."""
    fingerprint: bytes = NO_FINGERPRINT

    def __str__(self) -> str:
        return ascii(f"{self.machine}.{self.method}" if self.method else self.machine)


class FirstUses:
    """The entries whose results the ring keeps, for looking up an id's first use. Runs on the tick thread.

    Few ids are ever retried, so `keep` only stores a reference, and all other work is deferred until a lookup.
    """

    def __init__(self, ring: Ring, chosen: ChosenResults) -> None:
        self._ring = ring
        self._chosen = chosen
        self.executed: dict[bytes, Operation] = {}
        """The operations executed in the last entry, by id. The applier fills it."""
        self._with_methods: set[str] = set()
        # Each entry's command by log index, oldest first.
        self._entries: OrderedDict[int, bytes] = OrderedDict()
        # Total size of the kept commands.
        self._bytes = 0
        self._uses_in = lru_cache(DECODED_ENTRIES)(self._decode)

    def use(self, machines: Sequence[StateMachine]) -> None:
        """Record which of these machines have methods (see `capabilities.HasMethods`).

        The commands of other machines may start with an argument, so for those only the machine is compared.
        """
        self._with_methods = {machine.name for machine in machines if has_methods(machine)}
        self._uses_in.cache_clear()

    def keep(self, index: int, command: bytes) -> None:
        """Keep an applied entry. Evict those whose results have left the ring, and the oldest beyond the size limit."""
        entries = self._entries
        entries[index] = command
        self._bytes += len(command)
        while entries and (self._bytes > FIRST_USE_BYTES or next(iter(entries)) < self._ring.floor):
            _, oldest = entries.popitem(last=False)
            self._bytes -= len(oldest)

    def is_just_executed(self, ident: bytes, machine: str, commands: list[Value]) -> bool:
        """Return True if `ident` was first used in the last applied entry, and for the same machine and methods.

        This is the common case, in which `refusal` need not be called for any command.
        """
        operation = self.executed.get(ident)
        if operation is None or operation.machine != machine:
            return False
        if machine not in self._with_methods:
            return True
        return [*map(method_of, operation.commands)] == [*map(method_of, commands)]

    def refusal(self, ident: bytes, machine: str, command: Value) -> Rejected | None:
        """Return the error for this command if `ident` was first used for another call, else None."""
        first = self._first_use(ident)
        if first is None:
            return None
        present = self._use_of(machine, command)
        is_other_method = present.method and first.method and present.method != first.method
        if present.machine != first.machine or is_other_method:
            other = str(first)
        elif are_different(first.fingerprint, fingerprint_of(ident)):
            other = "a call with other arguments"
        else:
            return None
        return rejected(
            ID_REUSED,
            f"the request id of {present} was already used for {other}",
            subject="request id",
            remedy="make the same calls in the same order in each attempt, and use a different id for other work",
        )

    def _first_use(self, ident: bytes) -> _Use | None:
        if type(ident) is ChosenId and (kept := self._chosen.get(ident)) is not None:
            return self._use_of(kept.machine, [kept.method])._replace(fingerprint=kept.fingerprint)
        command = self._entries.get(self._ring.index_of(ident))
        return None if command is None else self._uses_in(command).get(ident)

    def _decode(self, entry_command: bytes) -> dict[bytes, _Use]:
        """Return the first use of each id in an entry."""
        uses: dict[bytes, _Use] = {}
        for operation in filter(None, map(decode_operation, entry_operations(entry_command))):
            for ident, command in zip(split_ids(operation.id), operation.commands, strict=False):
                uses.setdefault(ident, self._use_of(operation.machine, command))
        return uses

    def _use_of(self, machine: str, command: Value) -> _Use:
        method = method_of(command) if machine in self._with_methods else ""
        return _Use(machine[:NAME_CHARACTERS], method[:NAME_CHARACTERS])


def method_of(command: Value) -> str:
    """Return the method name at the start of a command, or an empty string if the command is malformed."""
    return command[0] if type(command) is list and command and type(command[0]) is str else ""
