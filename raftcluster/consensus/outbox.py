"""This node's operations that have no result yet, and which of them are to be sent."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator

from raftcluster.consensus import operations
from raftcluster.consensus.operations import Operation, Result
from raftcluster.errors import RaftclusterError

Answer = Callable[[list[Result] | None, RaftclusterError | None], None]
"""Gets the results of an operation, one per command, or the error."""


class Pending:
    """An operation without a result."""

    def __init__(self, packed: bytes, commands: int, answers: list[Answer]) -> None:
        self.packed, self.commands, self.answers = packed, commands, answers
        self.sent_at: float | None = None
        """When it was last sent; None if it never was, and so cannot be applied."""


class Outbox:
    """Thread: tick thread only."""

    def __init__(self) -> None:
        self._pending: dict[bytes, Pending] = {}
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

    def join(self, ident: bytes, answer: Answer) -> bool:
        """Wait for a pending operation as well; False if there is none with this id."""
        pending = self._pending.get(ident)
        if pending is None:
            return False
        pending.answers.append(answer)
        return True

    def add(self, operation: Operation, answer: Answer) -> None:
        """Raises `Rejected` for an operation that cannot be sent."""
        packed = operations.encode_operation(operation)
        self._pending[operation.id] = Pending(packed, len(operation.commands), [answer])
        self.bytes += len(packed)
        self.commands += len(operation.commands)
        self._unsent[operation.id] = None

    def give_up(self, ident: bytes, answer: Answer) -> bool:
        """Forget `answer`. True if the operation was never sent and will not be, so that it is not applied."""
        pending = self._pending.get(ident)
        if pending is None:
            return False
        pending.answers = [a for a in pending.answers if a != answer]
        if pending.answers:
            return False
        self._forget(ident)
        return pending.sent_at is None

    def answer(self, ident: bytes, results: list[Result]) -> None:
        """Pass the results to all that wait for this id."""
        if ident in self._pending:
            for answer in self._forget(ident).answers:
                answer(results, None)

    def _forget(self, ident: bytes) -> Pending:
        pending = self._pending.pop(ident)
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
