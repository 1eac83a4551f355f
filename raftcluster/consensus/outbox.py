"""This node's operations that have no result yet, and the queue of those that need to be sent."""

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from itertools import repeat
from typing import Protocol

from raftcluster.consensus import operations
from raftcluster.consensus.operations import ID_BYTES, Operation, Result
from raftcluster.errors import RaftclusterError

Answer = Callable[[list[Result] | None, RaftclusterError | None], None]
"""Callback that receives either an operation's results, one per command, or an error. The other argument is None."""


class SendHold(Protocol):
    """A reason not to send some operations yet. They time out like operations that find no leader."""

    def applies_to(self, operation: Operation) -> bool:
        """Return True if the operation must wait."""

    def is_over(self) -> bool:
        """Return True if the operations may be sent. The hold is not consulted again afterwards."""


class Pending:
    """An operation that has no result yet, and the callbacks that wait for it."""

    def __init__(self, packed: bytes, commands: int, ids: Sequence[bytes]) -> None:
        self.packed = packed
        self.commands = commands
        """Number of commands in the operation."""
        self.ids = ids
        """The commands' ids if each has its own, and otherwise empty."""
        self.answers: list[tuple[bytes, Answer]] = []
        """(id, callback) for each waiter. The id is that of the operation, or of one of its commands."""
        self.sent_at: float | None = None
        """When the operation was last sent. None if it never was, in which case it cannot have been applied."""


class Outbox:
    """The pending operations of one node. Runs on the tick thread."""

    def __init__(self) -> None:
        # By operation id.
        self._pending: dict[bytes, Pending] = {}
        # Command id -> id of its pending operation, for operations with an id per command.
        self._operation_of: dict[bytes, bytes] = {}
        self.bytes = 0
        """Total size of the pending operations."""
        self.commands = 0
        """Total number of commands in the pending operations."""
        # Ids of the operations to send, in order. Invariant: each of them is in `_pending`.
        self._unsent: OrderedDict[bytes, None] = OrderedDict()
        # Ids of the pending operations that wait for `release`, in order. None of them is in `_unsent`.
        self._held: dict[bytes, None] = {}

    def __len__(self) -> int:
        """Return the number of pending operations, whether they are sent or not."""
        return len(self._pending)

    def __bool__(self) -> bool:
        """Return True if any operation needs to be sent."""
        return bool(self._unsent)

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over a copy of the pending operations' ids, so the outbox may change during the iteration."""
        return iter(list(self._pending))

    def has_any(self, ids: Sequence[bytes]) -> bool:
        """Return True if an operation or a command with one of these ids is pending."""
        return not self._pending.keys().isdisjoint(ids) or not self._operation_of.keys().isdisjoint(ids)

    def join(self, request_id: bytes, on_answer: Answer) -> bool:
        """Add `on_answer` as a waiter for the pending operation or command `request_id`.

        Returns False if there is none.
        """
        operation_id = self._operation_of.get(request_id, request_id)
        pending = self._pending.get(operation_id)
        if pending is None:
            return False
        pending.answers.append((request_id, on_answer))
        return True

    def add(
        self, operation: Operation, on_answer: Answer, *, is_held: bool = False, may_use_columns: bool = False
    ) -> None:
        """Queue `operation` for sending, with `on_answer` as its waiter. None of its ids may already be pending.

        If `is_held`, it is not sent before `release`. `may_use_columns` is passed to `encode_operation`. Raises
        `Rejected` for an operation that cannot be sent.
        """
        packed = operations.encode_operation(operation, may_use_columns=may_use_columns)
        request_id = operation.id
        ids = operations.split_ids(request_id) if len(request_id) > ID_BYTES else ()
        pending = Pending(packed, len(operation.commands), ids)
        pending.answers.append((request_id, on_answer))
        self._pending[request_id] = pending
        self._operation_of.update(zip(ids, repeat(request_id)))
        self.bytes += len(packed)
        self.commands += len(operation.commands)
        (self._held if is_held else self._unsent)[request_id] = None

    def release(self) -> None:
        """Queue the held operations for sending."""
        self._unsent.update(self._held)
        self._held.clear()

    def give_up(self, request_id: bytes, on_answer: Answer) -> bool:
        """Remove `on_answer` as a waiter for `request_id`, and drop the operation if it has no other waiter.

        Returns True if the operation was never sent and never will be, so that it is certain not to be applied.
        """
        operation_id = self._operation_of.get(request_id, request_id)
        pending = self._pending.get(operation_id)
        if pending is None:
            return False
        pending.answers = [each for each in pending.answers if each != (request_id, on_answer)]
        if pending.answers:
            return False
        self._forget(operation_id)
        return pending.sent_at is None

    def answer(self, request_id: bytes, results: list[Result]) -> None:
        """Pass `results` to all waiters for operation `request_id` or one of its commands, and remove the operation."""
        if request_id not in self._pending:
            return
        pending = self._forget(request_id)
        for awaited, on_answer in pending.answers:
            if awaited == request_id:
                on_answer(results, None)
            else:
                position = pending.ids.index(awaited)
                on_answer([results[position]], None)

    def _forget(self, request_id: bytes) -> Pending:
        pending = self._pending.pop(request_id)
        for command_id in pending.ids:
            del self._operation_of[command_id]
        self.bytes -= len(pending.packed)
        self.commands -= pending.commands
        self._unsent.pop(request_id, None)
        self._held.pop(request_id, None)
        return pending

    def take(self, room: int, room_bytes: int) -> dict[bytes, Pending]:
        """Return the next operations to send, by id. They stay pending, but no longer count as unsent.

        Takes at most `room` operations, and stops once their total size has reached `room_bytes`.
        """
        taken: dict[bytes, Pending] = {}
        size = 0
        while self._unsent and len(taken) < room and size < room_bytes:
            request_id, _ = self._unsent.popitem(last=False)
            pending = self._pending[request_id]
            taken[request_id] = pending
            size += len(pending.packed)
        return taken

    def put_back(self, taken: dict[bytes, Pending]) -> None:
        """Put operations that were taken, but could not be sent, back at the front of the queue."""
        for request_id in reversed(taken):
            self._unsent[request_id] = None
            self._unsent.move_to_end(request_id, last=False)

    def send_again(self, before: float | None = None) -> None:
        """Requeue pending operations, because their messages may have been lost.

        If `before` is given, requeue only those that were last sent before that time.
        """
        if before is None:
            self._unsent = OrderedDict.fromkeys(each for each in self._pending if each not in self._held)
            return
        for request_id, pending in self._pending.items():
            if pending.sent_at is not None and pending.sent_at < before:
                self._unsent[request_id] = None
