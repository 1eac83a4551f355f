"""The node's API in another process. `Worker` and `Client` are this class with different connections.

The parts are imported on first use, because a command such as `raftcluster health` spends most of its time on imports.
"""

# Most commands use neither. A worker imports both at its start.
__lazy_modules__ = ["raftcluster.internal.waiting.leaders", "raftcluster.status"]

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Literal, Self, overload

from raftcluster.calls.call_table import declared_by
from raftcluster.calls.remote_stream import AsyncRemoteIteration, RemoteIteration
from raftcluster.calls.socket_clients import ControlClient, LastingClient
from raftcluster.codec import Value
from raftcluster.errors import FrameError, OutcomeUnknown, Unavailable
from raftcluster.internal import lazy, limits
from raftcluster.internal.arguments import invalid
from raftcluster.internal.closing import Closing
from raftcluster.internal.host import Consistency
from raftcluster.internal.plain_arguments import refuse_timedelta
from raftcluster.internal.records import decoder
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.retries.request_ids import chosen_id
from raftcluster.internal.waiting.aio import AsyncIteration, Followers, Iteration, to_async
from raftcluster.internal.waiting.leaders import LeaderCallback, LeaderThread
from raftcluster.node import node_calls
from raftcluster.node.api import CoreNodeApi
from raftcluster.status import NodeStatus

if TYPE_CHECKING:
    from raftcluster.config.worker import WorkerCallbacks, WorkerConfig
    from raftcluster.leases.remote import RemoteLeases, WorkerLeases
    from raftcluster.lifecycle.backup.file import Summary
    from raftcluster.lifecycle.backup.remote import RemoteBackups
    from raftcluster.mail.files.remote import RemoteFiles
    from raftcluster.mail.greylist.worker import WorkerGreylist
    from raftcluster.mail.maillog.merge import Batch
    from raftcluster.mail.maillog.remote import RemoteMailLog
    from raftcluster.mail.quarantine.remote import RemoteQuarantine
    from raftcluster.membership.remote import RemoteCerts, RemoteMembers, RemoteTokens
    from raftcluster.node.machine_calls import RemoteLeaders, RemoteObjects, RemoteProposer, RemoteQueries
    from raftcluster.node.remote import RemoteTeardown
    from raftcluster.notifications.remote import RemoteNotifications
    from raftcluster.server.web.calls import RemoteWeb
    from raftcluster.verification.report import VerificationReport


class RemotePart[T]:
    """An attribute of `RemoteNode` whose class is imported and instantiated on first use.

    It takes no lock, which a fork could leave held. Threads that race may each build a part, but all get the same one.
    """

    def __init__(
        self, path: str, doc: str = "", arguments: Callable[[Any], tuple[Any, ...]] = lambda self: (self._client,)
    ) -> None:
        """Declare a part.

        Args:
            path: Its class, below `raftcluster`. The module of that class has the table of its calls as `CALLS`.
            doc: What `help` shows.
            arguments: Returns the arguments of the class, given the `RemoteNode`.
        """
        self._module, _, self._class = f"raftcluster.{path}".rpartition(".")
        self._arguments = arguments
        self.__doc__ = doc

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, handle: None, owner: type) -> Self: ...
    @overload
    def __get__(self, handle: RemoteNode, owner: type) -> T: ...
    def __get__(self, handle: RemoteNode | None, owner: type) -> Any:
        if handle is None:
            return self
        module = lazy.load(self._module)
        client_of(handle).know(module.CALLS)
        return vars(handle).setdefault(self._name, getattr(module, self._class)(*self._arguments(handle)))


def _lasting(handle: RemoteNode) -> tuple[LastingClient]:
    return (client_of(handle).lasting,)


def _with_chosen_id(given: dict[str, Any]) -> dict[str, Any]:
    return {**given, "id": chosen_id(given["id"], (given["machine"], given["command"]))}


class RemoteNode(node_calls.NodeCalls, Closing):
    """A node in another process on this host. Its calls have the signatures, results and errors of `Node`."""

    _client: LastingClient | ControlClient

    def __init__(self, client: LastingClient | ControlClient, on_unavailable: Literal["pass", "defer"] | None) -> None:
        if on_unavailable not in (None, "pass", "defer"):
            raise invalid("on_unavailable", on_unavailable, 'give "pass" or "defer"')
        super().__init__(client)
        client.know(node_calls.CALLS)
        self._on_unavailable: Literal["pass", "defer"] | None = on_unavailable
        self._callbacks = Followers()

    def _on_fork(self, was_connected: bool) -> None:
        """Reset the state in a forked child, which has none of the parent's threads."""
        self._callbacks = Followers()
        if was_connected and "_leases" in vars(self):
            self._leases.forget(self)
        if was_connected and "_config_callbacks" in vars(self):
            self._config_callbacks.forget()

    def __copy__(self) -> Self:
        """Return a shallow copy that shares this handle's state. By default, `copy` would use `__reduce__`."""
        shallow = object.__new__(type(self))
        vars(shallow).update(vars(self))
        return shallow

    # ---- The parts

    config = RemotePart["WorkerConfig"](
        "config.worker.WorkerConfig", "See `Config`.", lambda self: (self._client, self._config_callbacks)
    )
    lease = RemotePart["RemoteLeases"](
        "leases.remote.RemoteLeases",
        "The leases, which this process holds and renews itself. See `Leases`.",
        lambda self: (self._client, self._leases),
    )
    notifications = RemotePart["RemoteNotifications"](
        "notifications.remote.RemoteNotifications", "See `Notifications`."
    )
    leaders = RemotePart["RemoteLeaders"]("node.machine_calls.RemoteLeaders", "See `node.leaders`.")
    members = RemotePart["RemoteMembers"]("membership.remote.RemoteMembers", "See `node.members`.")
    tokens = RemotePart["RemoteTokens"]("membership.remote.RemoteTokens", "See `node.tokens`.")
    certs = RemotePart["RemoteCerts"]("membership.remote.RemoteCerts", "See `node.certs`.")
    backups = RemotePart["RemoteBackups"]("lifecycle.backup.remote.RemoteBackups", "See `node.backups`.")
    teardown = RemotePart["RemoteTeardown"]("node.remote.RemoteTeardown", "See `node.teardown`.")
    greylist = RemotePart["WorkerGreylist"](
        "mail.greylist.worker.WorkerGreylist", "See `Greylist`.", lambda self: (self._client, self._on_unavailable)
    )
    quarantine = RemotePart["RemoteQuarantine"]("mail.quarantine.remote.RemoteQuarantine", "See `Quarantine`.")
    maillog = RemotePart["RemoteMailLog"]("mail.maillog.remote.RemoteMailLog", "See `node.maillog`.")
    files = RemotePart["RemoteFiles"]("mail.files.remote.RemoteFiles", "See `node.files`.")

    _config_callbacks = RemotePart["WorkerCallbacks"]("config.worker.WorkerCallbacks")
    _leases = RemotePart["WorkerLeases"]("leases.remote.WorkerLeases", arguments=lambda self: (self._client, self))
    _remote_objects = RemotePart["RemoteObjects"]("node.machine_calls.RemoteObjects", arguments=_lasting)
    _proposer = RemotePart["RemoteProposer"]("node.machine_calls.RemoteProposer", arguments=_lasting)
    _queries = RemotePart["RemoteQueries"]("node.machine_calls.RemoteQueries", arguments=_lasting)
    _web = RemotePart["RemoteWeb"]("server.web.calls.RemoteWeb")

    @property
    def _objects(self) -> RemoteObjects:
        """What the handles of replicated objects use. Pyright accepts only a real property for that of `ObjectHost`."""
        return self._remote_objects

    # ---- The node's identity

    @property
    def id(self) -> str:
        """The node's id."""
        return str(self.about()["id"])

    @property
    def name(self) -> str:
        """The node's name."""
        return str(self.about()["name"])

    @property
    def cluster_id(self) -> str:
        """The id of the node's cluster."""
        return self.status()["cluster_id"]

    @property
    def has_mail(self) -> bool:
        """False if the cluster was created without mail."""
        return self.status().get("mail", True)

    def about(self) -> dict[str, Value]:
        """Return the node's `id` and `name`, and the info that its extensions provide to workers.

        Raises:
            NotRunning: The node did not answer in time.
        """
        lasting = self._client.lasting
        return lasting.connection().wait_about(lasting.patience())

    # ---- Commands and reads of the application's state machines

    def schemas(self) -> dict[str, int]:
        """Return the schema of each state machine, as `Node.schemas` does."""
        return self.status()["schemas"]

    @declared_by(CoreNodeApi.propose, as_given=True)
    def propose(self, given: dict[str, Any]) -> Value:
        return self._proposer.propose(**_with_chosen_id(given))

    @declared_by(CoreNodeApi.apropose, as_given=True)
    async def apropose(self, given: dict[str, Any]) -> Value:
        return await self._proposer.apropose(**_with_chosen_id(given))

    @declared_by(CoreNodeApi.submit, as_given=True)
    def submit(self, given: dict[str, Any]) -> None:
        self._proposer.submit(**_with_chosen_id(given))

    @declared_by(CoreNodeApi.submit_many, as_given=True)
    def submit_many(self, given: dict[str, Any]) -> None:
        self._proposer.submit_many(**given)

    @declared_by(CoreNodeApi.query, as_given=True)
    def query(self, given: dict[str, Any]) -> Any:
        return self._queries.query(**given)

    @declared_by(CoreNodeApi.aquery, as_given=True)
    async def aquery(self, given: dict[str, Any]) -> Any:
        return await self._queries.aquery(**given)

    def on_leader(self, callback: Callable[[str | None], object]) -> LeaderCallback:
        """Call `callback` whenever the leader changes, as `Node.on_leader` does.

        While the node is down, the callback is told that there is no leader. The calls continue after the node
        restarts.
        """
        from raftcluster.node.machine_calls import RemoteLeaders

        lasting = self._client.lasting
        lasting.connection()  # If the handle is closed, fail here rather than on the callback's thread.
        return LeaderCallback(self._callbacks.add(LeaderThread(RemoteLeaders(lasting).watch, callback)))

    # ---- Calls that do part of their work in this process

    def verify(
        self, *, deadline: float = limits.VERIFY_SECONDS, progress: Callable[[str], None] = lambda text: None
    ) -> "VerificationReport":
        """Compare the tables of all members, as `Node.verify` does."""
        from raftcluster.verification.report import VerificationReport

        refuse_timedelta("deadline", deadline)
        fields = None
        for step in self.stream("verify", deadline=deadline):
            if "progress" in step:
                progress(step["progress"])
            else:
                fields = step["report"]
        if fields is None:
            raise FrameError("the node's answer has no report", subject=self.path)
        kind = VerificationReport
        if "held_mail" in fields:
            from raftcluster.mail.quarantine.copies.verification import ReportWithMail

            kind = ReportWithMail
        # A running node has the code of all its state machines, so `uninspected` keeps its default.
        report: VerificationReport = decoder(kind)({name: fields[name] for name in fields.keys() - {"uninspected"}})
        return report

    averify = to_async(verify)

    def backup(
        self,
        path: str | os.PathLike[str],
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.BACKUP_SECONDS,
        with_mail: bool = True,
        progress: Callable[[str], None] = lambda text: None,
    ) -> "Summary":
        """Write a backup, as `Node.backup` does. The file is written by this process, not by the node."""
        from raftcluster.lifecycle.backup.file import save_and_verify

        refuse_timedelta("consistency", consistency)
        refuse_timedelta("deadline", deadline)
        try:
            content = self.stream("backup", consistency=consistency, deadline=deadline, with_mail=with_mail)
            return save_and_verify(path, content, progress)
        except OutcomeUnknown as error:
            raise Unavailable(
                "the node disconnected during the backup; no file is left", subject=self.path, remedy="try again"
            ) from error

    abackup = to_async(backup)

    def logs(self, since: float | None = None, *, follow: bool = False) -> "Iteration[Batch]":
        """Return the mail logs of all members, merged by time, as `Node.logs` does."""
        from raftcluster.mail.maillog.remote_reading import LogCursor

        return RemoteIteration(LogCursor(self._client, since, follow))

    def alogs(self, since: float | None = None, *, follow: bool = False) -> "AsyncIteration[Batch]":
        """Return the batches of `logs`, for `async for`."""
        from raftcluster.mail.maillog.remote_reading import LogCursor

        return AsyncRemoteIteration(LogCursor(self._client, since, follow))

    # ---- Calls that only other processes make

    def watch_status(self, every: float = 1.0) -> Iteration[NodeStatus]:
        """Yield the node's status every `every` seconds, until the iterator is closed."""
        refuse_timedelta("every", every)
        return self._client.stream("status.watch", every=every)

    def awatch_status(self, every: float = 1.0) -> AsyncIteration[NodeStatus]:
        """The asyncio version of `watch_status`, for `async for`."""
        refuse_timedelta("every", every)
        return self._client.astream("status.watch", every=every)

    def bury(self, tombstone: bytes) -> str:
        """Tear the node down, given a tombstone that proves that its cluster was destroyed. Return the event's id."""
        return str(self.call("bury", tombstone=tombstone))

    def web_token(
        self, *, metrics: bool = False, desk: str | None = None, lifetime: float | None = None, author: str = ""
    ) -> dict[str, Value]:
        """Issue a token for this node's web server. By default, it grants access to the status page and the metrics.

        Args:
            metrics: Issue a token that grants access only to `/metrics`.
            desk: Issue a token that grants access only to the help desk, on every member. The given name is recorded as
                the author of the holder's changes.
            lifetime: How long the token is valid, in seconds. Defaults to 12 hours, or no expiry for a metrics token.
            author: Who issued a help desk token, for the audit trail.

        Returns:
            The secret `token`, and when it `expires`, in seconds since the epoch or None for never. A help desk token
            also has an `id`.

        Raises:
            Rejected: An argument is invalid, or `desk` is given in a cluster without mail.
            Unavailable, OutcomeUnknown: The cluster did not confirm that it has stored a help desk token.
        """
        return self._web.issue(metrics=metrics, desk=desk, lifetime=lifetime, author=author)

    def revoke_web_tokens(self, *, author: str = "") -> dict[str, Value]:
        """Revoke all tokens for this node's web server. This also withdraws the help desk links on all members.

        Args:
            author: Who withdrew the links, for the audit trail.

        Returns:
            The number of withdrawn `links`.

        Raises:
            Incomplete: There is no quorum. This node refuses all tokens and links, but the other members accept the
                links until the call is repeated with a quorum.
        """
        return self._web.revoke(author=author)

    def desk_links(self) -> list[dict[str, Value]]:
        """Return the valid help desk links, oldest first and without their secrets.

        Each link has its `id`, the holder's `name`, its `author`, and the times `issued` (in milliseconds since the
        epoch) and `expires` (in seconds since the epoch).
        """
        return self._web.links()

    def withdraw_desk_link(self, link: str, *, reason: str = "", author: str = "") -> dict[str, Value]:
        """Withdraw one help desk link on all members.

        Args:
            link: The id of the link.
            reason, author: Recorded in the audit trail.

        Returns:
            The link, as `desk_links` listed it.

        Raises:
            Rejected: No valid link has this id.
            Unavailable: There is no quorum.
        """
        return self._web.withdraw(link=link, reason=reason, author=author)

    # ---- The connection

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.path!r}>"

    @property
    def path(self) -> str:
        """The path that was given to the constructor."""
        return self._client.path

    @path.setter
    def path(self, path: str) -> None:
        self._client.path = self._client.lasting.path = path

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
    def closed(self) -> bool:
        """True after `close`."""
        return self._client.lasting.is_closed

    def close(self) -> None:
        """Disconnect from the node, which keeps running. Leases expire, and callbacks end. Further calls fail.

        If the node is responding, any undelivered mail log entries and counts are sent to it first. Calling it again
        does nothing.

        Raises:
            Rejected: The call was made where waiting is not allowed: in a callback of `submit`, or inside a command or
                a read.
        """
        lasting = self._client.lasting
        lasting.check_may_wait()
        self._callbacks.close()
        if "_leases" in vars(self):
            self._leases.close()
        if "_remote_objects" in vars(self):
            self._objects.close()
        lasting.close()
        if "_config_callbacks" in vars(self):
            self._config_callbacks.close()
        process_queue().flush()

    aclose = to_async(close)


def client_of(handle: RemoteNode) -> LastingClient | ControlClient:
    """Return the connection of a `Worker` or a `Client`, for its parts and for a `MetricsCollector`."""
    return handle._client  # noqa: SLF001
