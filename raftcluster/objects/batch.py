"""`CallBatch`, with which a program sends many calls of one command together."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, ParamSpec, Protocol, TypeVar

from raftcluster.errors import RaftclusterError, Rejected

P = ParamSpec("P")
R = TypeVar("R")

OnOutcomes = Callable[[list[Any] | None, RaftclusterError | None], object]
"""A callback that gets `(outcomes, None)` or `(None, error)`."""


class Sender(Protocol):
    """What does the work of a `CallBatch`. `batch_sender.BatchSender` implements it, and describes the methods."""

    def __len__(self) -> int: ...
    def outcomes(self) -> list[Any]: ...
    def add(self, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> None: ...
    def call(self) -> list[Any]: ...
    async def acall(self) -> list[Any]: ...
    def submit(self, callback: OnOutcomes) -> None: ...


class CallBatch(Generic[P, R]):
    """Many calls of one command, which cost much less together than each by itself.

        batch = Limits(node).take.batch()
        for user in users:
            batch.add(user, 1)
        outcomes = batch.call()

    The calls are applied in the order in which they were added. A batch is no transaction: each call has its own result
    or rejection, and other commands may be applied between two calls. It may have any number of calls, because it is
    sent in parts, one after the other. The handle's `deadline` is for each part. `len` gives the number of calls.

    Each call is applied once, however often the batch is sent. So after an error, send the same batch again. Inside
    `once`, a batch uses one request id, as one command does.
    """

    __slots__ = ("_sender",)

    def __init__(self, sender: Sender) -> None:
        self._sender = sender

    def __len__(self) -> int:
        return len(self._sender)

    @property
    def outcomes(self) -> list[R | Rejected]:
        """The outcomes that are known so far. After an error these are the first ones, and later calls are in doubt."""
        return self._sender.outcomes()

    def add(self, *arguments: P.args, **named: P.kwargs) -> None:
        """Add a call with these arguments, which are checked and copied. Nothing is sent yet.

        Raises:
            Rejected: An argument does not have its annotated type, or the batch has been sent. The call is not added.
            TypeError: An argument is missing or unknown.
        """
        self._sender.add(arguments, named)

    def call(self) -> list[R | Rejected]:
        """Send the calls, and wait for them. The first batch in a cluster enables the feature `raftcluster.batches`.

        Returns:
            The outcome of each call, in their order. That is its result, or the `Rejected` that it would have raised by
            itself. A rejected call has changed nothing, and is not raised.

        Raises:
            Rejected: No call was applied, because the cluster refuses all of them. The code is `feature-missing` if the
                feature cannot be enabled, because a member runs release 0.2 or is down.
            Unavailable: No call was applied.
            OutcomeUnknown: Some calls may have been applied. Call again, and the batch goes on where it has stopped.
        """
        return self._sender.call()

    async def acall(self) -> list[R | Rejected]:
        """Do the same as `call`, from asyncio. If the task is cancelled, some calls may have been applied."""
        return await self._sender.acall()

    def submit(self, callback: Callable[[list[R | Rejected] | None, RaftclusterError | None], object]) -> None:
        """Send the calls as `call` does, without waiting for them.

        Args:
            callback: It is called as `callback(outcomes, None)` or `callback(None, error)`. It runs on a thread of the
                node or worker, so it must not block. If nothing is sent, as for an empty batch, it is called at once.
        """
        self._sender.submit(callback)
