"""`CallBatch`, which lets an application send many calls of one command together."""

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from raftcluster.errors import RaftclusterError

OnOutcomes = Callable[[list[Any] | None, RaftclusterError | None], object]
"""A callback that receives `(results, None)` or `(None, error)`."""


class Sender(Protocol):
    """The backend of a `CallBatch`. Implemented and documented by `batch_sender.BatchSender`."""

    def __len__(self) -> int: ...
    def outcomes(self) -> list[Any]: ...
    def add(self, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> None: ...
    def call(self) -> list[Any]: ...
    async def acall(self) -> list[Any]: ...
    def submit(self, callback: OnOutcomes) -> None: ...


class CallBatch[**P, R]:
    """A batch of calls to one command, which is much cheaper than making the calls individually.

        batch = Limits(node).take.batch()
        for user in users:
            batch.add(user, 1)
        results = batch.call()

    The calls are applied in the order in which they were added. A batch is not a transaction: each call has its own
    result or rejection, and other commands may be applied between two calls. `len` returns the number of calls. Batches
    also work through a worker's handle.

    A batch can hold any number of calls, because it is sent in consecutive parts. The handle's `deadline` applies to
    each part. Your process keeps all arguments and outcomes in memory, so divide millions of calls among several
    batches. An empty batch returns `[]` without asking the cluster.

    Sending is idempotent: each call is applied once, no matter how often the batch is sent, and keeps its outcome.
    After an outage, send the same batch again. Inside `once`, a batch uses one request id, like a single command. A
    retry, even from another host, then gets the outcomes of the first attempt, and applies only the remaining calls.
    """

    __slots__ = ("_sender",)

    def __init__(self, sender: Sender) -> None:
        self._sender = sender

    def __repr__(self) -> str:
        return f"<CallBatch of {len(self)} calls>"

    def __len__(self) -> int:
        return len(self._sender)

    @property
    def outcomes(self) -> list[R | RaftclusterError]:
        """The outcomes known so far, in order.

        An outcome is the call's result, or the error that it would have raised as a single call. After `Incomplete`,
        the list covers all calls. After another error, it covers only the leading calls, and the remaining calls may or
        may not have been applied.
        """
        return self._sender.outcomes()

    def add(self, *arguments: P.args, **named: P.kwargs) -> None:
        """Add a call with the given arguments, which are validated and copied. Nothing is sent yet.

        Raises:
            Rejected: An argument does not match its annotated type, or the batch was already sent. The call is not
                added.
            TypeError: An argument is missing or unknown.
        """
        self._sender.add(arguments, named)

    def call(self) -> list[R]:
        """Send the calls and wait for them.

        Returns:
            The result of each call, in order.

        Raises:
            Incomplete: At least one call failed, and changed nothing. All others were applied. See `outcomes`.
            Rejected: No call was applied, because the cluster rejects all of them.
            Unavailable: No call was applied.
            OutcomeUnknown: Some calls may have been applied. Call again to resume the batch where it stopped.
        """
        return self._sender.call()

    async def acall(self) -> list[R]:
        """The asyncio version of `call`. If the task is canceled, some calls may have been applied."""
        return await self._sender.acall()

    def submit(self, callback: Callable[[list[R] | None, RaftclusterError | None], object]) -> None:
        """Send the calls as `call` does, without waiting for them.

        Args:
            callback: Called as `callback(results, None)` or `callback(None, error)`. It runs on a thread of the node
                or worker, so it must not block. If nothing is sent, as for an empty batch, it is called immediately.
        """
        self._sender.submit(callback)
