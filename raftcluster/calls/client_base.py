"""What `Client` and `Worker` show of the `StreamClient` that makes their calls."""

from __future__ import annotations

from raftcluster.calls.call_table import ApiPart
from raftcluster.calls.node_client import NodeClient
from raftcluster.codec import Value
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration


class ClientBase(ApiPart):
    """The base class of `Client` and `Worker`. Their parts, such as `config`, share its `StreamClient`."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.path!r}>"

    @property
    def path(self) -> str:
        """The path that was given to the constructor."""
        return self._client.path

    @path.setter
    def path(self, path: str) -> None:
        self._client.path = path

    @property
    def timeout(self) -> float | None:
        """The timeout that was given to the constructor."""
        return self._client.timeout

    @timeout.setter
    def timeout(self, timeout: float | None) -> None:
        self._client.timeout = timeout

    def call(self, method: str, **arguments: Value) -> Value:
        """Make a call by name, such as one that an extension declares, and return its result.

        Args:
            method: The name of the call.
            **arguments: The call's arguments, as plain values.

        Raises:
            NotRunning: No node answers at the socket.
            MissingPrivilege: This user is not allowed to open the socket, or to make the call.
            OutcomeUnknown: The node may have executed the call, but the answer did not arrive in time, or the
                connection was lost and the call cannot be retried.
            RaftclusterError: The call raised this error in the node.
        """
        return self._client.request(method, arguments, None)

    async def acall(self, method: str, **arguments: Value) -> Value:
        """The asyncio version of `call`."""
        return await self._client.arequest(method, arguments, None)

    def stream(self, method: str, **arguments: Value) -> Iteration[Value]:
        """Make a call that an extension declares with `is_stream`, and return an iterator over its items.

        The iteration lasts until the node ends the stream or you close the iterator. It raises the errors of `call`.
        """
        return self._client.stream(method, **arguments)

    def astream(self, method: str, **arguments: Value) -> AsyncIteration[Value]:
        """The asyncio version of `stream`, for `async for`."""
        return self._client.astream(method, **arguments)

    @property
    def _internals(self) -> NodeClient:
        return self._client
