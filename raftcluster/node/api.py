"""The calls that an application can make on a running node. Most of them delegate to one of the node's components."""

__lazy_modules__ = [
    "raftcluster.events.audit",
    "raftcluster.internal.waiting.leaders",
    "raftcluster.status",
]

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Any
from uuid import UUID

from raftcluster.codec import Value, plain_copy
from raftcluster.errors import InProgress, RaftclusterError, Rejected, Unavailable
from raftcluster.events.audit import Audited, AuditTrail
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_not_async, invalid, to_count
from raftcluster.internal.closing import Closing
from raftcluster.internal.error_classes import try_again
from raftcluster.internal.host import BatchCompletion, Completion, Consistency, Errors, Host, check_ids
from raftcluster.internal.machines.scoped_tables import run_scoped
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments
from raftcluster.internal.retries.commitment import committed
from raftcluster.internal.retries.request_ids import chosen_id, draws_one_id, request_id
from raftcluster.internal.waiting.aio import Followers, to_async
from raftcluster.internal.waiting.leaders import LeaderCallback, Leaders, LeaderThread
from raftcluster.machine import ReadTables
from raftcluster.status import ClusterOverview, NodeStatus

if TYPE_CHECKING:
    from raftcluster.config.api import Config
    from raftcluster.consensus.runtime import Runtime
    from raftcluster.internal.concurrency.supervision import Supervision
    from raftcluster.leases.api import Leases
    from raftcluster.lifecycle.backup.file import Summary
    from raftcluster.lifecycle.backup.schedule import ScheduledBackups
    from raftcluster.lifecycle.machine_set import MachineSet
    from raftcluster.membership.api import Members, Tokens
    from raftcluster.membership.certs import Certs
    from raftcluster.node.auditor import Auditor
    from raftcluster.node.extensions import Extensions
    from raftcluster.node.leader_view import LeaderView
    from raftcluster.node.membership import NodeMembership
    from raftcluster.node.overview import Overview
    from raftcluster.node.own_vote import OwnVote
    from raftcluster.node.readiness import Readiness
    from raftcluster.node.replication import Replication
    from raftcluster.node.status import StatusReader
    from raftcluster.node.storage import NodeStorage
    from raftcluster.node.teardown import Teardown
    from raftcluster.notifications.api import Notifications
    from raftcluster.objects.api import Objects
    from raftcluster.storage.directory import DataDirectory
    from raftcluster.transport.mesh import Mesh
    from raftcluster.verification.report import VerificationReport
    from raftcluster.verification.verifier import Verifier


@plain_arguments("propose", "submit", "submit_many", "query")
class CoreNodeApi(Closing):
    """The API of a running node. The subclass `CoreNode` builds the components that are declared here."""

    config: "Config"
    """Reads and changes the cluster's configuration."""
    lease: "Leases"
    """Grants leases, each of which has one holder in the cluster at a time."""
    notifications: "Notifications"
    """Publishes, lists and acknowledges notifications."""
    leaders: Leaders
    """Notifies watchers of the current leader. Usually used through `on_leader`."""
    members: "Members"
    """Lists, invites and removes the cluster's members."""
    tokens: "Tokens"
    """Lists and revokes the tokens with which hosts may join."""
    certs: "Certs"
    """Shows and renews the cluster's certificates."""
    backups: "ScheduledBackups"
    """Writes scheduled backups."""
    teardown: "Teardown"
    """Shows what `destroy` would remove, and how far it has come."""

    _audit_trails: list[AuditTrail]
    _auditor: "Auditor"
    _directory: "DataDirectory"
    _extensions: "Extensions"
    _metadata: dict[str, Any]
    """The content of node.json: the node's identity, its listen address, and its cluster."""
    _has_app: bool
    """Whether commands that work on the data directory need the --app option."""
    _leader_followers: Followers
    _leader_view: "LeaderView"
    _machines: "MachineSet"
    _membership: "NodeMembership"
    _mesh: "Mesh"
    _objects: "Objects"
    _overview: "Overview"
    _own_vote: "OwnVote"
    _readiness: "Readiness"
    _replication: "Replication"
    _runtime: "Runtime"
    _status_reader: "StatusReader"
    _storage: "NodeStorage"
    _supervision: "Supervision"
    _verifier: "Verifier"

    if TYPE_CHECKING:  # `CoreNode` implements the steps that need more than this module may import.

        @property
        def closed(self) -> bool: ...
        @property
        def has_mail(self) -> bool: ...
        def _is_silent(self, member: str) -> bool: ...
        def _request_transfer(self, target: str | None, author: str, reason: str) -> None: ...
        def _read_events(self) -> Iterator[dict[str, Any]]: ...
        def _backup_content(self, *, consistency: Consistency, deadline: float, with_mail: bool) -> Iterator[bytes]: ...
        def _save_backup(
            self, path: str | os.PathLike[str], content: Iterable[bytes], progress: Callable[[str], None]
        ) -> "Summary": ...

    @offered(waits="seconds")
    def wait_ready(self, seconds: float) -> None:
        """Wait until this node has applied everything that the cluster had committed before this call.

        Args:
            seconds: The timeout. With 0, the call returns immediately without checking anything.

        Raises:
            Unavailable: There was no leader within `seconds`, or the node has stopped. If members refuse this node's
                links, for example because of a forgotten `Migration`, the error includes their reason.
            DataVersion: The node has stopped, because the cluster's data needs another version of the application.
        """
        self._readiness.wait(seconds)

    await_ready = to_async(wait_ready)

    def give_up_vote(self) -> bool:
        """Prepare to close one of two voters, so that the other one can continue alone.

        The node hands over leadership and leaves the set of voters. It keeps working until `close`, and gets its vote
        back after its next start, once it has caught up. With any other number of voters, the call does nothing. It
        takes at most about ten seconds. If one of two voters cannot give up its vote, the call logs the reason.

        Returns:
            True if the other voter has confirmed that it can decide without this node.
        """
        return self._own_vote.give_up()

    agive_up_vote = to_async(give_up_vote)

    @property
    def id(self) -> str:
        """The node's id, a UUID. It stays the same across restarts, but a node that rejoins receives a new one."""
        return str(self._metadata["node_id"])

    @property
    def name(self) -> str:
        """The node's name, by which people and commands refer to it."""
        return str(self._metadata["name"])

    @property
    def cluster_id(self) -> str:
        """The id of the node's cluster, as returned by `init`."""
        return str(self._metadata["cluster_id"])

    @property
    def failure(self) -> RaftclusterError | None:
        """The error that stopped this node permanently, or None if there is none."""
        return self._runtime.failure

    # ---- Commands and reads of any state machine, as `Host` describes them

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
        accepted = self._accepted(machine, command)
        result = self._runtime.propose(machine, accepted, id=chosen_id(id, (machine, accepted)), deadline=deadline)
        return plain_copy(result)

    async def apropose(
        self, machine: str, command: Value, *, id: bytes | UUID | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """The asyncio version of `propose`."""
        accepted = self._accepted(machine, command)
        result = await self._runtime.apropose(
            machine, accepted, id=chosen_id(id, (machine, accepted)), deadline=deadline
        )
        return plain_copy(result)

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

        def on_result(value: Value, error: RaftclusterError | None) -> None:
            callback(plain_copy(value), error)

        accepted = self._accepted(machine, command)
        command_id = request_id(chosen_id(id, (machine, accepted)))
        self._runtime.submit(machine, accepted, on_result, id=command_id, deadline=deadline)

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

        def on_results(values: list[Value], errors: Errors) -> None:
            callback(list(map(plain_copy, values)), errors)

        accepted = [self._accepted(machine, command) for command in commands]
        given_ids = [None] * len(accepted) if ids is None else ids
        check_ids([None] * len(given_ids), len(accepted))  # The runtime checks the ids themselves.
        plain_ids = [
            request_id(chosen_id(each, (machine, command))) for each, command in zip(given_ids, accepted, strict=True)
        ]
        self._runtime.submit_many(machine, accepted, on_results, ids=plain_ids, deadline=deadline)

    def _accepted(self, machine: str, command: Value) -> Value:
        """Check a caller's command, and return a copy of it. Raises `Rejected`."""
        copy = plain_copy(command)
        self._objects.check_command(machine, copy)
        return copy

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
        return self._runtime.query(machine, self._guarded(machine, read), consistency=consistency, deadline=deadline)

    async def aquery[T](
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.CALL_SECONDS,
    ) -> T:
        """The asyncio version of `query`."""
        guarded = self._guarded(machine, read)
        return await self._runtime.aquery(machine, guarded, consistency=consistency, deadline=deadline)

    def _guarded[T](self, machine: str, read: Callable[[ReadTables, int], T]) -> Callable[[ReadTables, int], T]:
        """Wrap a caller's read function, to report slow reads and to prevent use of the tables after it returns."""
        if machine in self._machines.embedded:
            read = partial(self._machines.watch.run, machine, "query", read)
        return partial(run_scoped, read)

    def schemas(self) -> dict[str, int]:
        """Return the schema of each state machine that this node currently runs, by machine name.

        The result changes when a `Migration` takes effect.
        """
        return dict(self._replication.migrator.schemas)

    def on_apply(self, machine: str, callback: Callable[[int], None]) -> None:
        """Register a function to be called after each log entry that contains a command for a state machine.

        The function is also called after the node has replaced its tables with a snapshot.

        Args:
            machine: The name of the state machine.
            callback: Called with the entry's index. It runs on the tick thread, so it must do no more than signal
                another thread. It cannot be unregistered.

        Raises:
            Rejected: The node has no such state machine, or `callback` is a coroutine function.
        """
        names = [each.name for each in self._machines.latest]
        if machine not in names:
            raise invalid("machine", machine, f"give one of {', '.join(sorted(names))}")
        check_not_async("callback", callback)
        self._runtime.on_apply(machine, callback)

    # ---- Leadership and status

    def on_leader(self, callback: Callable[[str | None], object]) -> LeaderCallback:
        """Register a function to be called with the leader as this node knows it, now and after each change.

        Args:
            callback: Called with the leader's name, or None while there is no leader. It runs on its own thread, and
                may call the node. Changes that happen while it runs are coalesced into one further call.

        Returns:
            An object whose `close()` stops the calls.
        """
        with self._supervision.adopting():
            return LeaderCallback(self._leader_followers.add(LeaderThread(self.leaders.watch, callback)))

    @offered(right="change", waits="deadline")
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
        member = None if node is None else self.members.get(node)
        target = None if member is None else member.node_id
        before = self._leader_view.leader()
        if target is not None and target == before:
            return target
        voters = self._runtime.call(lambda replica: replica.journal.voters())
        if member is not None and member.role == "observer":
            remedy = f"make it a voter first: `raftcluster members role {member.name} voter`"
            raise Rejected(f"{node} is not a voter but an observer, and cannot lead", subject=str(node), remedy=remedy)
        if target is not None and target not in voters:
            text = f"{node} is not a voter at the moment"
            raise try_again(Rejected.code, text, subject=str(node), remedy="wait until it has caught up")
        if len(voters) == 1:
            raise Rejected("there is no other voter", subject=self.name, remedy="add a member first")
        if target is not None and self._is_silent(target):
            text = f"{node} does not answer, so leadership was not moved"
            raise Unavailable(text, subject=str(node), remedy="check `raftcluster status`, and try again")
        self._request_transfer(target, author, reason)
        with committed("the request to transfer leadership"):
            if leader := self._leader_view.transfer(before, target, deadline):
                return leader
            linked = self._runtime.call(lambda replica: {replica.me, *replica.guard.linked})
        # A candidate that is up may still win the election that the last attempt started.
        candidates = linked & (voters - {before} if target is None else {target})
        raise (InProgress if candidates else Unavailable)(
            "leadership did not move in time" + ("" if candidates else f": {node or 'every other voter'} is down"),
            subject=str(node or "cluster"),
            remedy="check `raftcluster status`, and try again",
        )

    @offered(right="read", workers=True)
    def status(self) -> NodeStatus:
        """Return this node's view of itself and of the cluster, as plain values. This needs no quorum.

        Times are in seconds, unless the key ends in `_ms`. `NodeStatus` describes the keys.

        Raises:
            Unavailable: The node is closed, or its tick thread is not responding. If one of the application's state
                machines is blocking that thread, the error names it.
            RaftclusterError: The node has stopped permanently, and this error is its `failure`.
        """
        return self._status_reader.read()

    astatus = to_async(status)
    atransfer = to_async(transfer)

    @offered()
    def overview(self) -> ClusterOverview:
        """Ask every member for its own status. This needs no quorum.

        Returns:
            A row for each member, whose `state` shows whether the member answered in time. In a cluster with mail, the
            overview also includes each member's check rates, and the senders that have yet to retry.

        Raises:
            Unavailable: This node cannot provide its own `status`.
        """
        return self._overview.read()

    aoverview = to_async(overview)

    # ---- Audit and verification

    @offered(right="change")
    def audit(self, limit: int = 100) -> list[Audited]:
        """Return the latest changes to the members, the certificates, the configuration and the mail features.

        Args:
            limit: The maximum number of changes to return.

        Returns:
            The changes that this node has applied, newest first. Each includes its author, time, origin and reason.

        Raises:
            Unavailable: The node is closed, or does not respond in time.
        """
        return read_audit(self._runtime, self._audit_trails, to_count(limit, "limit"))

    aaudit = to_async(audit)

    @offered(is_listing=True)
    def events(self) -> list[dict[str, Any]]:
        """Return the events that this node has recorded, oldest first. This needs no quorum.

        The events and the errors are those of `read_events` for the node's data directory.
        """
        return list(self._read_events())

    aevents = to_async(events)

    def verify(
        self, *, deadline: float = limits.VERIFY_SECONDS, progress: Callable[[str], None] = lambda text: None
    ) -> "VerificationReport":
        """Compare the tables of all members at the same log index, and have each member read back its stored data.

        The nodes keep working during the verification. A million rows take a few seconds. If the cluster holds mail,
        every host then reads its message files. A damaged file counts as damage, and so does a message without an
        intact copy. The counts are in the report's `values`, under `held_mail`.

        Args:
            deadline: How long to wait for the members, in seconds. The report names those that did not answer.
            progress: Called about once a second with a line of text that describes the progress.

        Returns:
            The report. This call does not raise an error for differences or damage; the report's `check` does.

        Raises:
            Unavailable: The cluster has no quorum.
        """
        for step in self._verification_steps(deadline):
            if not isinstance(step, str):
                return step
            progress(step)
        raise AssertionError("the last step is a report")

    averify = to_async(verify)

    def _verification_steps(self, seconds: float) -> Iterator[str | VerificationReport]:
        """Run the verification of `verify`, step by step.

        The iterator yields a progress message about once a second, and finally the report. Closing it cancels the
        verification.
        """
        return self._verifier.steps(seconds)

    # ---- Backups

    def backup(
        self,
        path: str | os.PathLike[str],
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.BACKUP_SECONDS,
        with_mail: bool = True,
        progress: Callable[[str], None] = lambda text: None,
    ) -> "Summary":
        """Write the state of the whole cluster to a new file, and read the file back to check it.

        The node keeps working during the backup. The file contains none of the cluster's private keys.
        `raftcluster.restore` creates a new cluster from it. If writing fails, no file is left behind.

        Args:
            path: The file to create, with mode 0600.
            consistency: By default, the backup contains everything that was acknowledged before the call. With
                `"local"`, it contains what this node has applied, which needs no quorum.
            deadline: How long to wait for that state to reach this node's disk, in seconds.
            with_mail: Include the held messages, and the `RecordedFiles` of other extensions. Any that this host lacks
                are fetched. With False, the backup contains only their records.
            progress: Called with a line of text at each step.

        Returns:
            A summary of the file's contents.

        Raises:
            Refusal: `path` already exists.
            Unavailable: The node cannot provide this consistency within the deadline.
            Rejected: The cluster is being destroyed.
            StorageFull: There is no space for the file, or for the growth of the node's tables while they are read.
            MissingPrivilege: This process is not allowed to create the file.
            BackupIncomplete: No intact copy of some held messages was available. The file is written without them.
        """
        content = self._backup_content(consistency=consistency, deadline=deadline, with_mail=with_mail)
        return self._save_backup(path, content, progress)

    abackup = to_async(backup)

    # ---- Destroying the cluster

    @offered()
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
        return self._membership.destruction.destroy(
            confirm,
            every_node=every_node,
            keep_software=keep_software,
            keep_data=keep_data,
            reason=reason,
            author=author,
        )

    adestroy = to_async(destroy)


def read_audit(host: Host, trails: Iterable[AuditTrail], limit: int) -> list[Audited]:
    """Return the newest `limit` changes that this node has applied, merged from all `trails`, newest first.

    Each state machine keeps only its latest changes. Older ones are in the nodes' event logs. Raises `Unavailable`.
    """
    newest_of_each = [trail.newest(host, limit) for trail in trails]
    changes = merge(*newest_of_each, key=attrgetter("time"), reverse=True)
    return list(islice(changes, limit))
