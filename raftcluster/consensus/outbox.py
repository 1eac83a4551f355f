"""This node's operations that have no result yet, and which of them are to be sent."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from itertools import repeat

from raftcluster.consensus import operations
from raftcluster.consensus.operations import ID_BYTES, Operation, Result
from raftcluster.errors import RaftclusterError

Answer = Callable[[list[Result] | None, RaftclusterError | None], None]
"""Gets the results of an operation, one per command, or the error."""


class Pending:
    """An operation without a result."""

    def __init__(self, packed: bytes, commands: int, ids: Sequence[bytes]) -> None:
        self.packed, self.commands, self.ids = packed, commands, ids
        """`ids` are those of its commands, if each has one."""
        self.answers: list[tuple[bytes, Answer]] = []
        """Each with the id that it waits for: the operation's, or one command's."""
        self.sent_at: float | None = None
        """When it was last sent; None if it never was, and so cannot be applied."""


class Outbox:
    """Thread: tick thread only."""

    def __init__(self) -> None:
        self._pending: dict[bytes, Pending] = {}
        self._operation_of: dict[bytes, bytes] = {}
        """Id of a command -> id of its pending operation, for those with an id per command."""
        self.bytes = self.commands = 0
        """Of all pending operations."""
        self._unsent: OrderedDict[bytes, None] = OrderedDict()
        """Ids of pending operations, in the order of sending."""

    def __len__(self) -> int:
        return len(self._pending)

    def __bool__(self) -> bool:
        """True if anything is to be sent."""
        return bool(self._unsent)

    def __iter__(self) -> Iterator[bytes]:
        """The ids of all pending operations, as of now."""
        return iter(list(self._pending))

    def has_any(self, ids: Sequence[bytes]) -> bool:
        """True if one of these ids is pending."""
        return not (self._pending.keys().isdisjoint(ids) and self._operation_of.keys().isdisjoint(ids))

    def join(self, ident: bytes, answer: Answer) -> bool:
        """Wait for a pending operation or command as well; False if there is none with this id."""
        pending = self._pending.get(self._operation_of.get(ident, ident))
        if pending is None:
            return False
        pending.answers.append((ident, answer))
        return True

    def add(self, operation: Operation, answer: Answer) -> None:
        """Raises `Rejected` for an operation that cannot be sent. None of its ids is pending."""
        packed, ident = operations.encode_operation(operation), operation.id
        ids = operations.split_ids(ident) if len(ident) > ID_BYTES else ()
        self._pending[ident] = pending = Pending(packed, len(operation.commands), ids)
        pending.answers.append((ident, answer))
        self._operation_of.update(zip(ids, repeat(ident)))
        self.bytes += len(packed)
        self.commands += len(operation.commands)
        self._unsent[ident] = None

    def give_up(self, ident: bytes, answer: Answer) -> bool:
        """Forget `answer`. True if the operation was never sent and will not be, so that it is not applied."""
        whole = self._operation_of.get(ident, ident)
        pending = self._pending.get(whole)
        if pending is None:
            return False
        pending.answers = [each for each in pending.answers if each != (ident, answer)]
        if pending.answers:
            return False
        self._forget(whole)
        return pending.sent_at is None

    def answer(self, ident: bytes, results: list[Result]) -> None:
        """Pass the results to all that wait for this operation, or for one of its commands."""
        if ident in self._pending:
            pending = self._forget(ident)
            for awaited, answer in pending.answers:
                answer(results if awaited == ident else [results[pending.ids.index(awaited)]], None)

    def _forget(self, ident: bytes) -> Pending:
        pending = self._pending.pop(ident)
        for each in pending.ids:
            del self._operation_of[each]
        self.bytes -= len(pending.packed)
        self.commands -= pending.commands
        self._unsent.pop(ident, None)
        return pending

    def take(self, room: int, room_bytes: int) -> dict[bytes, Pending]:
        """Remove the next operations to send, within these bounds."""
        taken: dict[bytes, Pending] = {}
        size = 0
        while self._unsent and len(taken) < room and size < room_bytes:
            ident, _ = self._unsent.popitem(last=False)
            taken[ident] = pending = self._pending[ident]
            size += len(pending.packed)
        return taken

    def put_back(self, taken: dict[bytes, Pending]) -> None:
        """Return operations that could not be sent to the front."""
        for ident in reversed(taken):
            self._unsent[ident] = None
            self._unsent.move_to_end(ident, last=False)

    def send_again(self, before: float | None = None) -> None:
        """Send all pending operations again, or only those last sent before that time: their messages may be lost."""
        if before is None:
            self._unsent = OrderedDict.fromkeys(self._pending)
        else:
            old = [i for i, p in self._pending.items() if p.sent_at is not None and p.sent_at < before]
            self._unsent.update(dict.fromkeys(old))
