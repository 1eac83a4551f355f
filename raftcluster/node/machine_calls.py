"""The calls behind `propose`, `query`, replicated objects and `on_leader`, with their clients."""

__lazy_modules__ = [
    "raftcluster.calls.remote_stream",
    "raftcluster.calls.remote_tables",
    "raftcluster.calls.remote_wait_queues",
]

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Final
from uuid import UUID

from raftcluster.calls.call import Resumption, SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable, Conversion, NodeOnly
from raftcluster.calls.protocol import CHANGES, VALUE
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.calls.remote_tables import Read, run_query
from raftcluster.calls.remote_wait_queues import RemoteWaitQueues
from raftcluster.codec import Value
from raftcluster.errors import FrameError, RaftclusterError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_deadline, invalid
from raftcluster.internal.host import BatchCompletion, Completion, Consistency
from raftcluster.internal.plain_arguments import refuse_timedelta
from raftcluster.internal.retries.request_ids import chosen_id
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration
from raftcluster.internal.waiting.deadlines import Deadline
from raftcluster.internal.waiting.leaders import Leaders
from raftcluster.internal.waiting.wait_queues import WaitQueues
from raftcluster.internal.waiting.wakes import as_coroutine, run_blocking
from raftcluster.leases import machine as lease
from raftcluster.machine import ReadTables

if TYPE_CHECKING:
    from raftcluster.node.backend import NodeBackend


CALLS: Final = CallTable()

QUERY_READS: Final = 16_384
"""Maximum number of reads in one worker query. The tick thread does nothing else while it executes them.

Each time a query needs another row, the worker resends all of its earlier reads, so it would take many minutes to
approach this limit.
"""
_PRIVATE_MACHINES: Final = ("cluster", "config", "notifications")
"""Core state machines that other processes can reach only through dedicated calls.

The lease machine is not listed, because workers send commands to it and read its tables directly.
"""


def _is_private(node: NodeBackend, machine: str) -> bool:
    return machine in _PRIVATE_MACHINES or machine in node.extensions.private_machines


def _propose(
    node: NodeBackend,
    *,
    machine: str,
    command: Value,
    deadline: float = limits.CALL_SECONDS,
    caller: bytes | None = None,
) -> Value:
    """Prepare a client's command, and return the function that submits it.

    That function is a `submit` method with all arguments bound except the callback and the request id.
    """
    if _is_private(node, machine):
        raise Rejected(f"{machine} does not accept commands from workers", subject=machine, remedy="use its methods")
    objects = node.objects
    objects.check_command(machine, command)
    # `Node.submit` would take an id that the worker has drawn for one that its caller chose.
    proposer = None if caller is None else objects.proposer(machine, caller)
    return partial((proposer or objects.runtime).submit, machine, command, deadline=deadline)


def _rows(
    node: NodeBackend,
    *,
    machine: str,
    reads: Sequence[Sequence[Value]],
    consistency: Consistency = "local",
    deadline: float = limits.CALL_SECONDS,
) -> Value:
    with _reading(node, machine, reads) as read:
        return node.api.query(machine, read, consistency=consistency, deadline=deadline)


async def _arows(node: NodeBackend, *, machine: str, reads: Sequence[Sequence[Value]], **options: Any) -> Value:
    with _reading(node, machine, reads) as read:
        return await node.api.aquery(machine, read, **options)


@contextmanager
def _reading(
    node: NodeBackend, machine: str, reads: Sequence[Sequence[Value]]
) -> Iterator[Callable[[ReadTables, int], Value]]:
    """Yield a function that executes a client's reads. Raises `Rejected` for forbidden or invalid reads."""
    if _is_private(node, machine):
        raise Rejected(f"workers cannot read the tables of {machine}", subject=machine, remedy="use its methods")

    def read(tables: ReadTables, now: int) -> Value:
        if len(reads) > QUERY_READS:
            raise Rejected(f"{len(reads)} reads in one query", subject="query", remedy=f"make at most {QUERY_READS}")
        rows = []
        size = 0
        for each in reads:
            rows.append(found := _row(tables, *each))
            size += _least_packed_size(found)
            if size > limits.FRAME_BYTES:  # The answer could not be sent, so stop using the tick thread.
                text = f"the answer has at least {size} bytes, but a frame is limited to {limits.FRAME_BYTES}"
                raise FrameError(
                    text, subject="frame", remedy="read less at a time, or run the query in the node's own process"
                )
        return [now, rows]

    try:
        yield read
    except (KeyError, TypeError, ValueError) as error:
        raise Rejected(f"{machine} has no such table or key: {error!r:.80}", subject="query") from error


def _row(tables: ReadTables, table: str, key: bytes, *scan: Value) -> Value:
    """Return the row of `key`. If `scan` is `(stop, limit)`, return up to `limit` rows from `key` to `stop` instead."""
    if not scan:
        return tables.get(table, key)
    stop, limit = scan
    if limit > limits.SCAN_ROWS:
        raise Rejected(f"{limit} rows at once", subject=table, remedy=f"scan at most {limits.SCAN_ROWS}")
    return tables.scan(table, key, stop, limit)


def rows_asked(arguments: Value) -> int:
    """Return the maximum number of rows that a client's "query" call may read.

    Returns 0 if the arguments have no list of reads, or more than `QUERY_READS` of them.
    """
    match arguments:
        case {"reads": list(reads)} if len(reads) <= QUERY_READS:
            return sum(map(_rows_of_read, reads))
    return 0


def _rows_of_read(read: Value) -> int:
    match read:
        case [_, _, _, int(limit)]:
            return max(1, limit)
    return 1


def _least_packed_size(found: Value) -> int:
    """Return a lower bound on the packed size of a result of `_row`."""
    if found is None or isinstance(found, bytes):
        return len(found or b"")
    return sum(len(key) + len(row) + 5 for key, row in found)  # A pair has three headers.


def _changes(node: NodeBackend, *, machine: str) -> AsyncIteration[bool]:
    """Stream change notifications for the leases or an object to a worker's `RemoteWaitQueues`."""
    wait_queues: WaitQueues = node.lease_wait_queues if machine == lease.NAME else node.objects.wait_queues(machine)
    return wait_queues.awatch()


CALLS.add(SocketCall(CHANGES, run=_changes, run_in_loop=_changes, is_stream=True))
CALLS.add(SocketCall("propose", api=_propose, run=_propose))
QUERY: Final = CALLS.add(SocketCall("query", api=_rows, run=_rows, run_in_loop=_arows))


class RemoteProposer:
    """Sends commands to the node.

    The handle of a replicated object has one proposer per method. `caller` is the packed `MethodTypes` of that method.
    """

    def __init__(self, client: StreamClient, caller: bytes | None = None) -> None:
        self._client = client
        self._caller = caller

    def propose(
        self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """Send a command and wait for its result, like `Worker.propose`."""
        return self._client.request("propose", self._arguments(machine, command, deadline), id)

    async def apropose(
        self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """The asyncio version of `propose`."""
        return await self._client.arequest("propose", self._arguments(machine, command, deadline), id)

    def submit(
        self,
        machine: str,
        command: Value,
        callback: Completion,
        *,
        id: bytes | None = None,
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Send a command and pass its outcome to `callback`, like `Worker.submit`."""
        connection = self._client.connection()

        def on_answer(kind: int, value: Value) -> None:
            if kind == VALUE:
                callback(value, None)
            else:
                callback(None, value)

        connection.send(self._client.outgoing("propose", self._arguments(machine, command, deadline), id), on_answer)

    def submit_many(
        self,
        machine: str,
        commands: Sequence[Value],
        callback: BatchCompletion,
        ids: Sequence[bytes | UUID | None] | None,
        deadline: float,
    ) -> None:
        """Send each command like `submit`, and call `callback` once all of them have an outcome."""
        check_deadline(deadline)
        if ids is not None and len(ids) != len(commands):
            raise invalid("ids", ids, "give one for each command")
        given = [None] * len(commands) if ids is None else ids
        chosen = [chosen_id(each, (machine, command)) for each, command in zip(given, commands, strict=True)]
        self._client.connection().check_room(len(commands))
        values: list[Value] = [None] * len(commands)
        errors: dict[int, RaftclusterError] = {}
        finished = count(1)

        def on_outcome(index: int, value: Value, error: RaftclusterError | None) -> None:
            values[index] = value
            if error is not None:
                errors[index] = error
            if next(finished) == len(values):
                callback(values, errors)

        for index, command in enumerate(commands):
            try:
                self.submit(machine, command, partial(on_outcome, index), id=chosen[index], deadline=deadline)
            except RaftclusterError as error:  # The earlier commands are under way, so the call must not raise.
                on_outcome(index, None, error)
        if not commands:
            callback(values, errors)

    def _arguments(self, machine: str, command: Value, deadline: float) -> dict[str, Value]:
        return {"machine": machine, "command": command, "deadline": deadline, "caller": self._caller}


def _read_object(
    node: NodeBackend,
    machine: str,
    version: int,
    request: Value,
    *,
    consistency: Consistency = "linearizable",
    deadline: float = limits.CALL_SECONDS,
    caller: bytes | None = None,
) -> Value:
    return node.objects.read(machine, version, request, consistency=consistency, deadline=deadline, caller=caller)


def _watch_object(node: NodeBackend, machine: str, table: str, since: int) -> Iteration[Value]:
    return node.objects.watch(machine, table, since)


@CALLS.proxy("leaders")
class RemoteLeaders(ApiPart, Leaders):
    """`Node.leaders` in another process."""

    _conversions: ClassVar = {"watch": Conversion(run_in_loop=lambda node: node.api.leaders.awatch())}

    close: NodeOnly = NodeOnly()  # type: ignore[assignment]


class RemoteObjects(ApiPart):
    """The node's `Objects`, in another process."""

    read, aread = CALLS.call(
        "objects.read", _read_object, run=_read_object, run_in_loop=lambda node, **given: node.objects.aread(**given)
    )
    watch, awatch = CALLS.stream(
        "objects.watch",
        _watch_object,
        run=_watch_object,
        resumption=Resumption("number"),
        run_in_loop=lambda node, **given: node.objects.awatch(**given),
    )

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        self._wait_queues: dict[str, WaitQueues] = {}
        self._is_closed = False

    def proposer(self, machine: str, caller: bytes) -> RemoteProposer:
        """Return the proposer for one method of a replicated object. `caller` is the method's packed `MethodTypes`."""
        return RemoteProposer(self._client, caller)

    def has_result(self, request_id: bytes) -> bool:
        """Return True if the node has a result under this chosen id."""
        return bool(self._client.call("has_result", ident=bytes(request_id)))

    def wait_queues(self, machine: str) -> WaitQueues:
        """Return the wait queues in which handles wait for the object to change."""
        wait_queues = self._wait_queues.get(machine) or self._wait_queues.setdefault(
            machine, RemoteWaitQueues(self._client, machine)
        )
        if self._is_closed:
            wait_queues.close()
        return wait_queues

    def close(self) -> None:
        """Cancel all waits. The worker calls this when it closes."""
        self._is_closed = True
        for wait_queues in list(self._wait_queues.values()):
            wait_queues.close()


class RemoteQueries(ApiPart):
    """Runs the function of a query in this process, and fetches the rows that it reads from the node."""

    def query[T](
        self, machine: str, read: Callable[[ReadTables, int], T], consistency: Consistency, deadline: float
    ) -> T:
        """Run a query. `deadline` covers all of its calls together."""
        check_deadline(deadline)
        call = as_coroutine(self._client.call)
        return run_blocking(_query(call, machine, read, consistency, self._client.deadline(deadline)))

    async def aquery[T](
        self, machine: str, read: Callable[[ReadTables, int], T], consistency: Consistency, deadline: float
    ) -> T:
        """The asyncio version of `query`. `read` runs in the event loop."""
        check_deadline(deadline)

        async def call(method: str, **arguments: Value) -> Value:
            return await self._client.await_result(self._client.outgoing(method, arguments, None))

        # All calls of the query share one slot, so that they do not spend its deadline queuing behind other reads.
        async with self._client.call_slots.take(is_local=consistency == "local", deadline=deadline) as left:
            return await _query(call, machine, read, consistency, self._client.deadline(left))


async def _query[T](
    call: Callable[..., Awaitable[Value]],
    machine: str,
    read: Callable[[ReadTables, int], T],
    consistency: Consistency,
    deadline: Deadline,
) -> T:
    """Run a client's query, fetching its rows through `call`. `deadline` covers all of those calls together."""
    refuse_timedelta("consistency", consistency)

    async def rows(reads: list[Read]) -> Value:
        return await call("query", machine=machine, reads=reads, consistency=consistency, deadline=deadline.left())

    return await run_query(read, rows)
