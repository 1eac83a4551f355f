"""`Host`, the interface through which APIs such as the configuration and members APIs use a node.

`raftcluster.Node` implements it, and so do tests. An API that is written against it knows nothing about Raft.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal, NamedTuple, Protocol, Self

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.retries.fingerprints import NO_FINGERPRINT
from raftcluster.internal.version import VERSION
from raftcluster.machine import ReadTables

ID_BYTES = 16
"""Length of a request id."""
PRODUCT: Final = f"raftcluster/{VERSION}"
"""The product's name and version, unless the application provides its own. Members compare only the name."""

Consistency = Literal["local", "linearizable"] | float
"""How up to date the state seen by a read must be.

* `"local"`: The read sees what this node has applied. It runs immediately, even without a quorum.
* `"linearizable"`: The read sees everything that was acknowledged anywhere before the call.
* A number: The read sees a state that was current at most this many seconds ago.
"""

Completion = Callable[[Value | None, RaftclusterError | None], None]
"""A callback for one command. It is called once on the tick thread, so it must not block.

It receives `(result, None)` or `(None, error)`.
"""

Errors = dict[int, RaftclusterError]
"""Maps the position of each failed command in a list to its error."""

BatchCompletion = Callable[[list[Value], Errors], None]
"""A callback for a list of commands. It is called once on the tick thread, so it must not block.

It receives the results and the errors. The result of a failed command is None.
"""


class Proposal(NamedTuple):
    """A submitted command that is waiting to be added to the log. The fields are the arguments of `Host.submit`."""

    machine: str
    command: Value
    callback: Completion
    id: bytes | None
    end: float
    """The caller's deadline, as a `time.monotonic` value."""
    began: float
    """When the command was submitted, on the same clock."""


PlainProposal = tuple[str, Value, Completion, bytes | None, float, float]
"""The fields of a `Proposal` as a plain tuple, which is cheaper to create."""


class PinnedCommand(NamedTuple):
    """A command that may only be applied by one schema version of its state machine.

    It takes the place of the plain command in a `Proposal`. See `consensus.pins`.
    """

    command: Value
    schema: int
    substitute: Value
    """The command to apply instead if the state machine has any other schema."""


class Outage(NamedTuple):
    """A period during which a node cannot get commands committed.

    The node hears from no leader that can commit, is far behind its leader, or refuses changes because its cluster was
    recovered elsewhere. The node may replace this object during the outage, for example when a majority is lost or
    regained.
    """

    since: float
    """Start of the outage, as a `time.monotonic` value.

    This is when a committing leader was last heard from, when a majority was regained, or when the node began to lag.
    """
    can_elect: bool
    """True if an election could end the outage, because the node has links to a majority of the voters.

    False if the node is lagging or refuses changes, regardless of its links.
    """


class Host(Protocol):
    """The interface for submitting commands to, and reading from, any state machine of a node.

    The methods may be called from any thread.

    A *request id* is a 16-byte idempotency key that identifies one command forever. If it is reused, the command is not
    applied again, and the caller gets the first result. If a `ChosenId` was first used within the last day for another
    state machine, method or fingerprint, the caller gets `Rejected` with the code `id-reused` instead.

    The cluster keeps the results of its last 65,536 commands, up to 64 MiB in total. If an older command ended in
    `OutcomeUnknown`, a retry on the same node ends the same way. On another node, or after a restart, the retry is
    applied again.
    """

    @property
    def id(self) -> str:
        """The node's id, which is never reused for another node. A node that rejoins gets a new id."""

    @property
    def name(self) -> str:
        """The node's name among the members."""

    def propose(self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = 2.0) -> Value:
        """Submit a command for every node to apply, and wait for its result.

        Args:
            machine: The name of the state machine.
            command: The command, as a plain value.
            id: The request id. By default it comes from the enclosing `once` block, or else the node generates one.
            deadline: The timeout in seconds.

        Returns:
            The return value of the state machine's `apply`.

        Raises:
            Unavailable: The command was not applied.
            OutcomeUnknown: The command may have been applied.
            Rejected: The command was not applied, and never will be in this form.
        """

    async def apropose(self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = 2.0) -> Value:
        """The asyncio version of `propose`."""

    def submit(
        self,
        machine: str,
        command: Value,
        callback: Completion,
        *,
        id: bytes | None = None,
        deadline: float = 2.0,
    ) -> None:
        """Submit a command without waiting for it. The arguments are as for `propose`, but a node ignores `once` here.

        Args:
            callback: Called once on the tick thread, with `(result, None)` or `(None, error)`. It must not block.
        """

    def query[T](
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "local",
        deadline: float = 2.0,
    ) -> T:
        """Run a function on the tables of a state machine, between two log entries, and return its result.

        The call waits for the tick thread. On the tick thread itself, a local read runs immediately. On any other
        thread, the call also waits for a newly joined node to catch up for the first time.

        Args:
            machine: The name of the state machine.
            read: Called with the tables and the cluster time in milliseconds.
            consistency: How up to date the tables must be.
            deadline: The timeout in seconds.

        Raises:
            Unavailable: The node cannot provide this consistency within the deadline.
        """

    async def aquery[T](
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "local",
        deadline: float = 2.0,
    ) -> T:
        """The asyncio version of `query`."""

    def on_apply(self, machine: str, callback: Callable[[int], None]) -> None:
        """Register `callback(index)` to be called after each log entry that applies a command to `machine`.

        It is also called after a snapshot has replaced the tables. The callback runs on the tick thread, so it must do
        no more than signal another thread. If it raises `DataVersion`, the node stops; other exceptions are logged. A
        callback cannot be removed, so register one per API object, not one per caller.
        """


def submit_many(
    host: Host,
    machine: str,
    commands: Sequence[Value],
    callback: BatchCompletion,
    *,
    ids: Sequence[bytes | None] | None = None,
    deadline: float = 2.0,
) -> None:
    """Submit several commands, with one `callback` for all of them. If this call raises, nothing was submitted.

    `ids` contains a request id or None for each command. A host with a `submit_many` method, such as a node, receives
    all commands in one call, which is cheaper. Any other host receives them one at a time.
    """
    if (method := getattr(host, "submit_many", None)) is not None:
        method(machine, commands, callback, ids=ids, deadline=deadline)
        return
    check_ids(ids, len(commands))
    gathering = Gathering(len(commands), callback)
    for at, command in enumerate(commands):
        try:
            host.submit(
                machine, command, partial(gathering.put_one, at), id=ids[at] if ids else None, deadline=deadline
            )
        except RaftclusterError as error:
            if not at:
                raise
            gathering.put_one(at, None, error)
    if not commands:
        callback([], {})


class ChosenId(bytes):
    """A request id that a caller chose, with `once` or `id=`, or that is derived from one.

    The cluster keeps the result under such an id for a day. An id that the library draws for itself is plain `bytes`.
    """

    fingerprint: bytes
    """The fingerprint of the call that has this id. The joined ids of an operation have the joined fingerprints."""
    handled: bytes
    """The joined ids of the earlier calls of its `once` block whose errors the program has caught."""
    on_outcome: Callable[..., None] | None = None
    """Tells that block how the call has ended. See `handled_errors`."""
    on_timeout: Callable[[bytes], None] | None = None
    """Tells that block that the call has waited in vain, and under which id to keep that."""

    def __new__(
        cls, request_id: bytes | bytearray | memoryview, fingerprint: bytes = NO_FINGERPRINT, handled: bytes = b""
    ) -> Self:
        self = super().__new__(cls, request_id)
        self.fingerprint = fingerprint
        self.handled = handled
        return self


def fingerprint_of(request_id: bytes) -> bytes:
    """Return the fingerprint that a request id carries, or `NO_FINGERPRINT`."""
    return request_id.fingerprint if type(request_id) is ChosenId else NO_FINGERPRINT


def handled_by(request_id: bytes | None) -> bytes:
    """Return the joined ids that a request id carries as `ChosenId.handled`, if any."""
    return request_id.handled if type(request_id) is ChosenId else b""


def derived_id(source: bytes, digest: bytes) -> bytes:
    """Return `digest` as a request id for the same call as `source`. It counts as chosen if `source` does."""
    return ChosenId(digest, source.fingerprint, source.handled) if type(source) is ChosenId else digest


def check_ids(ids: Sequence[bytes | None] | None, count: int) -> None:
    """Raise `Rejected` unless `ids` is None, or has a request id or None for each of `count` commands."""
    if ids is not None and not (
        len(ids) == count
        and {*map(type, ids)} <= {bytes, ChosenId, type(None)}
        and {*map(len, filter(None, ids))} <= {ID_BYTES}
        and (all(ids) or b"" not in ids)
    ):
        remedy = "give as many ids as commands"
        raise Rejected(f"each command needs an id of {ID_BYTES} bytes, or None", subject="ids", remedy=remedy)


class Gathering:
    """Collects the results of `count` commands, which arrive in parts, and calls `callback` once it has them all.

    Thread-safe.
    """

    def __init__(self, count: int, callback: BatchCompletion) -> None:
        self._values: list[Value] = [None] * count
        self._errors: Errors = {}
        self._missing = count
        self._callback = callback
        self._lock = threading.Lock()

    def put(self, start: int, values: list[Value], errors: Errors) -> None:
        """Record the results of the commands starting at position `start`. The keys of `errors` are relative to it."""
        with self._lock:
            self._values[start : start + len(values)] = values
            for at, error in errors.items():
                self._errors[start + at] = error
            self._missing -= len(values)
            if self._missing:
                return
        self._callback(self._values, self._errors)

    def put_one(self, at: int, value: Value, error: RaftclusterError | None) -> None:
        """Record the result or error of the command at position `at`."""
        self.put(at, [value], {} if error is None else {0: error})
