"""`Host`, the part of a node that its APIs use, such as those for the configuration and the members.

`raftcluster.Node` implements it, and so do tests. An API that is written against it knows nothing of Raft.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal, NamedTuple, Protocol, TypeVar

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.version import VERSION
from raftcluster.machine import ReadTables

ID_BYTES = 16
"""A request id has this many bytes."""
PRODUCT: Final = f"raftcluster/{VERSION}"
"""The product's name and version, unless the embedding program gives its own. Members compare only the name."""

Consistency = Literal["local", "linearizable"] | float
"""How current the state must be that a read sees.

* `"local"`: It sees what this node has applied, at once and also without a quorum.
* `"linearizable"`: It sees everything that was acknowledged anywhere before the call.
* A number: It sees a state that was current at most this many seconds ago.
"""

Completion = Callable[[Value | None, RaftclusterError | None], None]
"""A callback for one command. It is called once on the tick thread, so it must not block.

It gets `(result, None)` or `(None, error)`.
"""

Errors = dict[int, RaftclusterError]
"""Maps the position of each failed command in a list to its error."""

BatchCompletion = Callable[[list[Value], Errors], None]
"""A callback for a list of commands. It is called once on the tick thread, so it must not block.

It gets the results and the errors. The result of a command that has failed is None.
"""

T = TypeVar("T")


class Proposal(NamedTuple):
    """One command on its way to the log, with the arguments of `Host.submit`."""

    machine: str
    command: Value
    callback: Completion
    id: bytes | None
    end: float
    """The caller waits until this time of `time.monotonic`."""


PlainProposal = tuple[str, Value, Completion, bytes | None, float]
"""The fields of a `Proposal` in a plain tuple, which costs less to make."""


class PinnedCommand(NamedTuple):
    """Stands in a `Proposal` for a command that only one schema of its machine may run. See `consensus.pins`."""

    command: Value
    schema: int
    substitute: Value
    """Any other schema runs this command instead."""


class Outage(NamedTuple):
    """A period in which a node hears no leader that commits, or is far behind that leader.

    The node keeps the same object until the outage ends, or until a majority is lost or returns.
    """

    since: float
    """The `time.monotonic` at which a leader was last heard, or at which a majority has returned."""
    can_elect: bool
    """True if the node is linked with a majority of the voters, and an election would end the outage."""


class Host(Protocol):
    """The commands and reads of a node, for any state machine. Any thread may call the methods.

    A *request id* has 16 bytes and names one command for ever. If it is used again, the command is not applied again,
    and the caller gets the first result, even if the arguments differ. If the id was first used for another state
    machine, or for another method of an object, the caller gets `Rejected` with the code `id-reused` instead. A node
    makes this check against the last 16 MiB of commands that it has applied since its start or had in its log then.

    The cluster keeps the results of its last 65,536 commands. If an older command had ended in `OutcomeUnknown`, a
    retry at the same node ends so again. At another node, or after a restart, the retry is applied again.
    """

    @property
    def id(self) -> str:
        """The node's id, which never changes and is never given to another node."""

    @property
    def name(self) -> str:
        """The node's name among the members."""

    def propose(self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = 2.0) -> Value:
        """Have every node apply a command, and wait for its result.

        Args:
            machine: The name of the state machine.
            command: The command, as a plain value.
            id: The request id. By default it comes from the surrounding `once`, or else the node makes a new one.
            deadline: The longest wait in seconds.

        Returns:
            What the state machine's `apply` has returned.

        Raises:
            Unavailable: The command was not applied.
            OutcomeUnknown: The command may have been applied.
            Rejected: The command was not applied, and never will be in this form.
        """

    async def apropose(self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = 2.0) -> Value:
        """Do the same as `propose`, from asyncio."""

    def submit(
        self,
        machine: str,
        command: Value,
        callback: Completion,
        *,
        id: bytes | None = None,
        deadline: float = 2.0,
    ) -> None:
        """Send a command without waiting for it. The arguments are those of `propose`, but a node ignores `once` here.

        Args:
            callback: It is called once on the tick thread, with `(result, None)` or `(None, error)`. It must not block.
        """

    def query(
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "local",
        deadline: float = 2.0,
    ) -> T:
        """Run a function on the tables of a state machine, between two log entries, and return its result.

        The call waits for the tick thread. On that thread itself, a local read runs at once. On any other it also
        waits for a node that has joined to catch up for the first time.

        Args:
            machine: The name of the state machine.
            read: It is called with the tables and with the cluster time in milliseconds.
            consistency: How current the tables must be.
            deadline: The longest wait in seconds.

        Raises:
            Unavailable: The node cannot give this consistency within the deadline.
        """

    async def aquery(
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "local",
        deadline: float = 2.0,
    ) -> T:
        """Do the same as `query`, from asyncio."""

    def on_apply(self, machine: str, callback: Callable[[int], None]) -> None:
        """Have `callback(index)` called after each log entry that has changed the tables of `machine`.

        The callback runs on the tick thread, so it must only signal another thread. If it raises `DataVersion`, the
        node stops; other exceptions are logged. A callback cannot be removed, so register one for each API object, and
        not one for each caller.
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

    `ids` has a request id or None for each command. A host that has a method `submit_many`, as a node does, gets all
    commands in one call, which costs less. Any other host gets them one by one.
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


def check_ids(ids: Sequence[bytes | None] | None, count: int) -> None:
    """Raise `Rejected` unless `ids` is None, or has a request id or None for each of `count` commands."""
    if ids is not None and not (
        len(ids) == count
        and {*map(type, ids)} <= {bytes, type(None)}
        and {*map(len, filter(None, ids))} <= {ID_BYTES}
        and (all(ids) or b"" not in ids)
    ):
        remedy = "give as many ids as commands"
        raise Rejected(f"each command needs an id of {ID_BYTES} bytes, or None", subject="ids", remedy=remedy)


class Gathering:
    """Collects the results of `count` commands, which arrive in parts, and calls `callback` when it has them all.

    Any thread may call its methods.
    """

    def __init__(self, count: int, callback: BatchCompletion) -> None:
        self._values: list[Value] = [None] * count
        self._errors: Errors = {}
        self._missing = count
        self._callback = callback
        self._lock = threading.Lock()

    def put(self, start: int, values: list[Value], errors: Errors) -> None:
        """Record the results of the commands from the position `start` on. The keys of `errors` count from there."""
        with self._lock:
            self._values[start : start + len(values)] = values
            for at, error in errors.items():
                self._errors[start + at] = error
            self._missing -= len(values)
            if self._missing:
                return
        self._callback(self._values, self._errors)

    def put_one(self, at: int, value: Value, error: RaftclusterError | None) -> None:
        """Record the result or the error of the command at the position `at`."""
        self.put(at, [value], {} if error is None else {0: error})
