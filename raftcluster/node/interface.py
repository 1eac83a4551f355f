"""Declares the operations of a node itself that other processes call too."""

from __future__ import annotations

# A client loads the type of a result only when it decodes one.
__lazy_modules__ = ["raftcluster.events.audit", "raftcluster.status"]

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any
from uuid import UUID

from raftcluster.codec import Value
from raftcluster.events.audit import Audited
from raftcluster.internal import limits
from raftcluster.internal.host import BatchCompletion, Completion, Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.machine import ReadTables
from raftcluster.status import ClusterOverview, NodeStatus


class NodeInterface(ABC):
    """The operations of `Node` that belong to none of its parts."""

    @abstractmethod
    def wait_ready(self, seconds: float) -> None:
        """Wait until this node has applied everything that the cluster had committed before this call.

        Args:
            seconds: The timeout. With 0, the call returns immediately without checking anything.

        Raises:
            Unavailable: There was no leader within `seconds`, or the node has stopped. If members refuse this node's
                links, for example because of a forgotten `Migration`, the error includes their reason.
            DataVersion: The node has stopped, because the cluster's data needs another version of the application.
        """

    @abstractmethod
    def propose(
        self, machine: str, command: Value, *, id: bytes | UUID | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """Replicate a command to every node, and wait for its result.

        If a worker has to retry the call after a lost connection, the command still takes effect only once.

        Args:
            machine: The name of the state machine.
            command: The command, as a plain value. It is copied, so the caller may change it afterwards.
            id: A request id, which is a UUID or 16 bytes. A retry with the same id returns the first result, and is not
                applied again. By default, the id comes from the enclosing `once`, or else the node generates one.
            deadline: The timeout in seconds.

        Returns:
            A copy of the result of the state machine's `apply`, as plain values. A retry or a worker receives the same
            value.

        Raises:
            Unavailable: The command was not applied.
            OutcomeUnknown: The command may have been applied. Retry it with the same `id`.
            Rejected: The command was not applied, and never will be in this form. A call on the tick thread is also
                rejected, and so is a call from another process for a built-in machine, which has its own methods.
        """

    @abstractmethod
    async def apropose(
        self, machine: str, command: Value, *, id: bytes | UUID | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """The asyncio version of `propose`."""

    @abstractmethod
    def submit(
        self,
        machine: str,
        command: Value,
        callback: Completion,
        *,
        id: bytes | UUID | None = None,
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Send a command like `propose`, but return immediately and pass the outcome to a callback.

        Args:
            machine: The name of the state machine.
            command: The command, as a plain value. It is copied.
            callback: Called once on the tick thread, with `(result, None)` or `(None, error)`. It must not block. The
                errors are the same as for `propose`. If the node stops first, it may be called on another thread. In
                another process, it runs on the connection's thread.
            id: A request id, which is a UUID or 16 bytes. By default it comes from `once`, or is generated.
            deadline: The timeout for the outcome, in seconds.

        Raises:
            Rejected: An argument is invalid.
            Unavailable: The node is closed.
        """

    @abstractmethod
    def submit_many(
        self,
        machine: str,
        commands: Sequence[Value],
        callback: BatchCompletion,
        *,
        ids: Sequence[bytes | UUID | None] | None = None,
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Send several commands like `submit`, with a single callback. Each succeeds or fails independently.

        Args:
            machine: The name of the state machine.
            commands: The commands, as plain values. They are copied.
            callback: Called once on the tick thread as `callback(values, errors)`. It must not block. `values` holds
                the result of each command, or None for one that failed. `errors` maps the position of each failed
                command to its error. If the node stops first, the callback may be called on another thread.
            ids: A request id or None for each command.
            deadline: The timeout for the outcomes, in seconds.

        Raises:
            Rejected: An argument is invalid. No command was sent.
            Unavailable: The node is closed.
        """

    @abstractmethod
    def query[T](
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.CALL_SECONDS,
    ) -> T:
        """Run a function on the tables of a state machine, between two log entries.

        Args:
            machine: The name of the state machine.
            read: Called on the tick thread with the tables and the cluster time in milliseconds. It must not block or
                keep a reference to the tables. In another process, it runs in the caller's thread or event loop, and
                again for each row or scan that it needs, so it must do nothing but read.
            consistency: How current the tables must be. With `"local"`, they reflect what this node has applied. With
                `"linearizable"`, they reflect everything that was acknowledged anywhere before the call. A number
                specifies their maximum age in seconds.
            deadline: The timeout in seconds.

        Returns:
            The result of `read`.

        Raises:
            Unavailable: The node cannot provide this consistency within the deadline.
            TryAgain: The node has no such machine.
            Rejected: In another process, there is no such table, or the machine is built in.
        """

    @abstractmethod
    async def aquery[T](
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.CALL_SECONDS,
    ) -> T:
        """The asyncio version of `query`."""

    @abstractmethod
    @draws_one_id
    def transfer(self, node: str | None = None, *, reason: str = "", author: str = "", deadline: float = 5.0) -> str:
        """Transfer leadership to another member, and wait until that member is the leader.

        The request is committed first, so that it appears in the audit trail. For the next 15 minutes, leadership is
        not moved to a closer or a preferred member, unless the preferred members are changed in the meantime.

        Args:
            node: The name or id of the new leader. If that member is already the leader, nothing happens. By default,
                the leader chooses another voter, preferring a nearby one that has caught up.
            reason: The reason for the transfer, for the audit trail.
            author: Who requested the transfer, for the audit trail.
            deadline: How long to wait for the new leader, in seconds.

        Returns:
            The id of the new leader.

        Raises:
            Rejected: `node` is not a member or not a voter, or the cluster has only one voter.
            TryAgain: `node` is a learner, which has no vote yet.
            Unavailable: There is no quorum, or the new leader is down.
            InProgress: The request is committed, but leadership did not move within the deadline. It may still move.
            OutcomeUnknown: The request may have been committed, but leadership was not transferred.
        """

    @abstractmethod
    def status(self) -> NodeStatus:
        """Return this node's view of itself and of the cluster, as plain values. This needs no quorum.

        Times are in seconds, unless the key ends in `_ms`. `NodeStatus` describes the keys.

        Raises:
            Unavailable: The node is closed, or its tick thread is not responding. If one of the application's state
                machines is blocking that thread, the error names it.
            RaftclusterError: The node has stopped permanently, and this error is its `failure`.
        """

    @abstractmethod
    def overview(self) -> ClusterOverview:
        """Ask every member for its own status. This needs no quorum.

        Returns:
            A row for each member, whose `state` shows whether the member answered in time. In a cluster with mail, the
            overview also includes each member's check rates, and the senders that have yet to retry.

        Raises:
            Unavailable: This node cannot provide its own `status`.
        """

    @abstractmethod
    def audit(self, limit: int = 100) -> list[Audited]:
        """Return the latest changes to the members, the certificates, the configuration and the mail features.

        Args:
            limit: The maximum number of changes to return.

        Returns:
            The changes that this node has applied, newest first. Each includes its author, time, origin and reason.

        Raises:
            Unavailable: The node is closed, or does not respond in time.
        """

    @abstractmethod
    def events(self) -> list[dict[str, Any]]:
        """Return the events that this node has recorded, oldest first. This needs no quorum.

        The events and the errors are those of `read_events` for the node's data directory.
        """

    @abstractmethod
    @draws_one_id
    def destroy(
        self,
        confirm: str,
        *,
        every_node: bool = False,
        keep_software: bool = False,
        keep_data: bool = False,
        reason: str = "",
        author: str = "",
    ) -> str:
        """Destroy the cluster, as `raftcluster destroy` does: every node stops and removes its data.

        The call returns once the decision is committed. `teardown.plan()` shows in advance what will be removed, and
        `teardown.progress()` reports the progress.

        Args:
            confirm: The name of the cluster, as a confirmation.
            every_node: Must be set if the cluster has members other than this node.
            keep_software: Leave a program that was installed over SSH on its host.
            keep_data: Make each member a cluster of one with the data, and divide the held messages among them. Each
                node closes, and runs as the new cluster when it is opened again. The software stays. On a node
                that has been alone since it left a cluster, the call does nothing.
            reason: The reason for destroying the cluster, for the logs.
            author: Who requested the destruction, for the logs.

        Returns:
            The id of the event that every node records before it removes anything. A second call returns the same id.

        Raises:
            Rejected: `confirm` is not the cluster's name, or there are other members and `every_node` is not set.
            TryAgain: Too few of the members that must sign the tombstone are up (code `endorsement-needed`), or
                `keep_data` is set and a member still runs release 1.0 (`not-enabled`).
            StorageFull: `keep_data` is set, and a member's disk is full.
            Unavailable: The decision was not committed.
            OutcomeUnknown: The decision may have been committed.
            Incomplete: The decision is committed, but the members that the message names did not answer. They keep
                their data and keys until they reach another host's node, or until you call `destroy_host` there. The
                error's `subject` is the event's id. With `keep_data` the other hosts go on running and tell such a
                member on its return, so this is not raised.
        """


class TeardownInterface(ABC):
    """The operations of `Teardown` that the node executes for other processes."""

    @abstractmethod
    def plan(self, *, keep_software: bool = False, keep_data: bool = False) -> list[dict[str, Value]]:
        """Return each node's teardown plan, without changing anything.

        Each plan has the keys "node", "node_id", "reached" and "steps", with the steps in order. "actions" has the same
        steps as records, unless the node runs 2.0.

        Like `destroy`, raises `TryAgain` or `StorageFull` if the members are not ready for it.
        """

    @abstractmethod
    def progress(self) -> dict[str, Value]:
        """Return the progress of the destruction as a dict.

        Before the decision, the only key is "event_id", and its value is None. "signed", "recorded" and "missing" list
        member names, and "needed" is the number of signatures that the tombstone needs. "tombstone" is the path that
        the tombstone will have. "notes" describe what stays on this host, and what its operator has to do.
        "revision" grows as long as a member makes progress.
        """
