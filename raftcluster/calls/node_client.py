"""The base of `Client` and `Worker`: making calls, their deadlines and their errors."""

from __future__ import annotations

import math
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from typing import Final, Protocol

from raftcluster.calls.call import Call
from raftcluster.calls.conversation import OutgoingCall
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import ERROR
from raftcluster.calls.releases import RESTART_NODE, NodeTooOld
from raftcluster.calls.socket_path import lasting_path
from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.arguments import invalid
from raftcluster.internal.machine_parts import by_code
from raftcluster.internal.request_ids import ID_BYTES, check_request_id, request_id
from raftcluster.internal.waiting.call_slots import CallSlots

ANSWER_SECONDS: Final = 120.0
"""The limit for calls that the node executes without a deadline, in case it hangs."""
NODE_SHARE: Final = 0.95
"""The node gets this share of the caller's deadline; the rest is for the answer to arrive."""


class KnownCalls(Protocol):
    """A `CallTable`, as a client reads it."""

    @property
    def errors(self) -> Mapping[str, type[Rejected]]: ...
    def __iter__(self) -> Iterator[Call]: ...


class NodeClient(ABC):
    """Makes calls on a node's socket.

    Every method may be called from any thread and waits, except those for asyncio, whose names begin with `a`.
    """

    def __init__(self, path: str | os.PathLike[str], timeout: float | None) -> None:
        """`timeout` is for calls without a deadline; with None the call's default applies."""
        self.path = os.fspath(path)
        self._lasting_paths = {self.path: lasting_path(path)}
        self.timeout = timeout
        self._calls: dict[str, Call] = {}
        self._errors: dict[str, type[Rejected]] = {}
        self._call_slots = CallSlots()

    @property
    def _socket_path(self) -> str:
        """`path` as it was meant when it was given. A program may also assign another one later."""
        return self._lasting_paths.get(self.path, self.path)

    def know(self, *tables: KnownCalls) -> None:
        """Use the deadlines and the errors of these calls. Any other call can be made, too, with the usual ones."""
        for table in tables:
            self._calls |= {call.name: call for call in table}
            self._errors |= table.errors

    def call(self, method: str, **arguments: Value) -> Value:
        """Make a call by its name, such as one that an extension has declared, and return its result.

        Args:
            method: The name of the call.
            **arguments: Its arguments, as plain values.

        Raises:
            NotRunning: No node answers at the socket.
            MissingPrivilege: This user may not open the socket, or not make the call.
            OutcomeUnknown: The connection was lost, and the call cannot be repeated.
            RaftclusterError: The call has raised this error in the node.
        """
        return self.request(method, arguments, None)

    async def acall(self, method: str, **arguments: Value) -> Value:
        """Do as `call` does, from asyncio."""
        return await self.arequest(method, arguments, None)

    def request(self, method: str, arguments: dict[str, Value], id: bytes | None) -> Value:
        """Do as `call` does, with this request id. With None, a new one is made."""
        connection = self.connection()
        try:
            return self.result(connection, method, *connection.wait(self.outgoing(method, arguments, id)))
        finally:
            self.release(connection)

    async def arequest(self, method: str, arguments: dict[str, Value], id: bytes | None) -> Value:
        """Do as `request` does, from asyncio."""
        outgoing = self.outgoing(method, arguments, id)
        if outgoing.call.run_in_loop is None:
            return await self._await_result(outgoing)
        is_local = arguments.get("consistency") == "local"
        async with self._call_slots.take(is_local=is_local, deadline=outgoing.seconds) as left:
            return await self._await_result(outgoing if left == outgoing.seconds else outgoing._replace(seconds=left))

    async def _await_result(self, outgoing: OutgoingCall) -> Value:
        connection = self.connection()
        try:
            return self.result(connection, outgoing.call.name, *await connection.await_(outgoing))
        finally:
            self.release(connection)

    @abstractmethod
    def connection(self) -> NodeConnection:
        """Return the connection for a call or a stream, which uses it until `release`."""

    @abstractmethod
    def release(self, connection: NodeConnection) -> None:
        """Take back the connection of a call or stream that has ended. This never waits."""

    @abstractmethod
    def patience(self, seconds: float | None = None) -> float:
        """Return the time for which a call of at most `seconds` waits for a node that is down."""

    def result(self, connection: NodeConnection, method: str, kind: int, value: Value) -> Value:
        """Return the value of an answer, or raise its error."""
        if kind == ERROR:
            raise self.error(connection, method, value)
        return value

    def error(self, connection: NodeConnection, method: str, error: RaftclusterError) -> RaftclusterError:
        """Return the node's error as an instance of its own class."""
        if type(error) is Rejected and error.code == Rejected.code and error.subject == method and connection.is_older:
            # `releases` misses this if the node runs 0.1, whose later build has the same facts as 0.2.
            return NodeTooOld(error.message, subject=method, remedy=RESTART_NODE)
        return by_code(error, self._errors)

    def outgoing(self, method: str, arguments: dict[str, Value], id: bytes | None) -> OutgoingCall:
        """Return the call with its deadline and request id."""
        if id:
            given: object = id  # A bytearray or a memoryview arrives in the node as bytes, so it will do, too.
            check_request_id(bytes(given) if isinstance(given, bytearray | memoryview) else given)
        call = self._calls.get(method) or Call(method)
        ident = request_id(id) if call.draws_id else id
        given = arguments.get("deadline") if call.repeatable else None
        if not isinstance(given, int | float | None) or math.isnan(given or 0):
            raise invalid("deadline", given, "give seconds")
        deadline = given if given is not None or self.timeout is not None else call.seconds
        if deadline is not None and call.takes_deadline:
            arguments = {**arguments, "deadline": deadline * NODE_SHARE}
        seconds = self.timeout if deadline is None else deadline
        wait = ANSWER_SECONDS if seconds is None else seconds
        if not ident and not call.is_read_only:
            ident = os.urandom(ID_BYTES)
        return OutgoingCall(call, arguments, ident or None, wait, self.patience(seconds))
