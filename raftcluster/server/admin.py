"""The calls that manage the cluster itself, and the client that makes them over the control socket.

Commands such as `health` and `members` load only this client, so this module must not import the node's side of any
feature. The administrator's calls that need such an import are in `core_client`.
"""

from __future__ import annotations

import builtins
import os
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable, Returns
from raftcluster.calls.items import Items
from raftcluster.calls.node_client import ANSWER_SECONDS
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.calls.results import (
    AuditedDict,
    BackupScheduleDict,
    CertificateReportDict,
    ClusterFactsDict,
    FeatureDict,
    HierarchyDict,
    InvitationDict,
    IssuedInvitationDict,
    MemberDict,
    TeardownProgressDict,
)
from raftcluster.calls.socket_path import CONTROL, socket_at
from raftcluster.codec import Value
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.internal.private import internals
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.server.access import choose_socket
from raftcluster.server.status_api import StatusApi
from raftcluster.status import NodeStatus

if TYPE_CHECKING:
    from raftcluster.node.node import CoreNode

HOUR: Final = 3600.0
CALLS: Final = CallTable()


# ---- Server-side implementations of the calls that need more than a single node method


class StatusWatch:
    """An endless iterator that yields the result of `status()` at intervals of `every` seconds (at least 0.1)."""

    def __init__(self, status: Callable[[], Value], every: float) -> None:
        self._status = status
        self._every = max(0.1, every)
        self._pause = 0.0
        self._closed = threading.Event()

    def __next__(self) -> Value:
        if self._closed.wait(self._pause):
            raise StopIteration
        self._pause = self._every
        return self._status()

    def close(self) -> None:
        """End the stream. Idempotent, and may be called from any thread, even while the stream is waiting."""
        self._closed.set()


def _invite(node: CoreNode, *, name: str, ttl_s: float = HOUR, **options: Any) -> Value:
    return _invitation(node, name, node.members.invite(name, ttl_s, **options))


def _replace(node: CoreNode, *, old: str, new: str, ttl_s: float = HOUR, **options: Any) -> Value:
    return _invitation(node, new, node.members.replace(old, new, ttl_s, **options))


def _is_following(node: CoreNode, *, name: str) -> bool:
    node_id = node.members.get(name).node_id
    status = next((row["status"] for row in node.overview()["members"] if row["id"] == node_id), None)
    age = status["state_age"] if status else None
    return age is not None and age <= limits.LINK_IDLE_SECONDS


def _invitation(node: CoreNode, name: str, token: object) -> Value:
    own = node.members.get(node.id)
    invitation = {"name": name, "token": str(token), "host": own.host, "port": own.port}
    return {**invitation, "needs_app": True} if internals(node).has_app else invitation


def _backup(node: CoreNode, *, local: bool = False, with_mail: bool = True) -> Items:
    return Items(internals(node).backup_content(consistency="local" if local else "linearizable", with_mail=with_mail))


def _verify(node: CoreNode, *, deadline: float) -> Items:
    steps = internals(node).verification_steps(deadline)
    return Items(steps, lambda step: {"progress": step} if isinstance(step, str) else {"report": step.values()})


# ---- The calls


class RemoteMembers(ApiPart):
    """`Node.members` in another process. Nodes are given by name or id."""

    @CALLS.declared("members.facts", right="read")
    def facts(self) -> ClusterFactsDict:
        """Return the cluster's id, name, product and trust realm."""

    @CALLS.declared("members.features", right="read")
    def features(self) -> builtins.list[FeatureDict]:
        """Return the features that are enabled or that any member has reported, sorted by name.

        Each feature has its `name`, whether it is `enabled`, and the members that do not support it in `missing`.
        """

    @CALLS.declared("members.list", right="read")
    def list(self, *, removed: bool = False) -> builtins.list[MemberDict]:
        """Return the members sorted by name. With `removed`, include former members."""

    @CALLS.declared("members.get", right="read")
    def get(self, name: str) -> MemberDict:
        """Return the record of the member with this name or id."""

    @CALLS.declared("members.invite", _invite)
    @draws_one_id
    def invite(
        self,
        name: str,
        ttl_s: float = HOUR,
        addresses: Sequence[str] = (),
        *,
        observer: bool = False,
        reason: str = "",
        author: str = "",
    ) -> IssuedInvitationDict:
        """Invite a host to join the cluster.

        Args:
            name: The name under which the host may join, once.
            ttl_s: How long the invitation is valid, in seconds.
            addresses: The addresses that the members' firewalls admit while the invitation is valid. Defaults to the
                addresses to which `name` resolves.
            observer: If true, the host joins as an observer, which has all data and never votes.
            reason, author: Recorded in the audit trail.

        Returns:
            The `name`, the secret `token`, and the `host` and `port` at which to join.
        """

    @CALLS.declared("members.is_following", _is_following)
    def _is_following(self, name: str) -> bool:
        """Return True if the member answers now, and has recently been up to date with the leader."""

    @CALLS.declared("members.remove")
    @draws_one_id
    def remove(self, name: str, *, force: bool = False, reason: str = "", author: str = "") -> MemberDict:
        """Remove a member, whether it is up or down. Wait until it is removed, and return its record.

        Without `force`, a running member is not removed while it has the only copies of files, such as held messages.
        """

    @CALLS.declared("members.replace", _replace)
    @draws_one_id
    def replace(
        self,
        old: str,
        new: str,
        ttl_s: float = HOUR,
        addresses: Sequence[str] = (),
        *,
        force: bool = False,
        reason: str = "",
        author: str = "",
    ) -> IssuedInvitationDict:
        """Remove the member `old`, and invite the host `new`.

        See `remove` for `force`, and `invite` for the other arguments and the result.
        """

    @CALLS.declared("members.move")
    @draws_one_id
    def move(self, name: str, host: str, port: int, *, reason: str = "", author: str = "") -> None:
        """Change a member's address."""

    @CALLS.declared("members.set_role")
    @draws_one_id
    def set_role(self, name: str, role: str, *, reason: str = "", author: str = "") -> MemberDict:
        """Make a member a `voter` or an `observer`, wait until that is done, and return its record."""

    @CALLS.declared("members.rename")
    @draws_one_id
    def rename(self, old: str, new: str, *, reason: str = "", author: str = "") -> MemberDict:
        """Rename a member, and return its record."""

    @CALLS.declared("members.prefer", right="change")
    @draws_one_id
    def prefer(self, names: Sequence[str], *, reason: str = "", author: str = "") -> builtins.list[str]:
        """Set the members that are preferred as the leader, and return their sorted names. Pass [] to clear them."""

    @CALLS.declared("members.preferred", right="read")
    def preferred(self) -> builtins.list[str]:
        """Return the sorted names of the members that are preferred as the leader."""

    @CALLS.declared("members.confirm_clock")
    @draws_one_id
    def confirm_clock(self, today: str) -> None:
        """Confirm that the leader's clock is correct, so that cluster time can catch up with it after lagging by days.

        Call this on the leader. `today` is today's date as YYYY-MM-DD, and must match the date on the leader's clock.
        """

    @CALLS.declared("members.rename_product")
    @draws_one_id
    def rename_product(self, product: str, *, reason: str = "", author: str = "") -> None:
        """Rename the cluster's product. Afterwards, restart the nodes one at a time under the new name."""


class RemoteBackups(ApiPart):
    """`Node.backups` in another process."""

    @CALLS.declared("backups.schedule")
    def schedule(
        self, folder: str, *, every: float | str = 24 * HOUR, keep: int = 7, with_mail: bool = True
    ) -> BackupScheduleDict:
        """Schedule regular backups on the node.

        Args:
            folder: The absolute path of the folder for the backup files.
            every: The interval between backups, in seconds.
            keep: How many of the newest files to keep.
            with_mail: Include the held messages.
        """

    @CALLS.declared("backups.cancel")
    def cancel(self) -> None:
        """Cancel the backup schedule. Existing backup files are kept."""

    @CALLS.declared("backups.status", right="read")
    def status(self) -> BackupScheduleDict:
        """Return the schedule and its files. The result is empty if there is no schedule."""


class RemoteTokens(ApiPart):
    """`Node.tokens` in another process."""

    @CALLS.declared("tokens.list")
    def list(self) -> builtins.list[InvitationDict]:
        """Return the stored invitations, whether open, used, revoked or expired, without their secrets."""

    @CALLS.declared("tokens.revoke")
    @draws_one_id
    def revoke(self, token_id: str, *, reason: str = "", author: str = "") -> None:
        """Revoke a token, so that it can no longer be used to join."""


class RemoteCerts(ApiPart):
    """`Node.certs` in another process."""

    @CALLS.declared("certs.show", right="read")
    def show(self) -> HierarchyDict:
        """Return the active generation of certificates, and the next one if it is in preparation."""

    @CALLS.declared("certs.rotate")
    @draws_one_id
    def rotate(self, *, exclude: Sequence[str] = (), reason: str = "", author: str = "") -> int:
        """Start a new generation of certificates without the members in `exclude`. Return its number immediately."""

    @CALLS.declared("certs.abort")
    @draws_one_id
    def abort(self, *, reason: str = "", author: str = "") -> int:
        """Abort the pending generation, unless its certificates have already been issued. Return its number."""

    @CALLS.declared("certs.wait")
    def wait(self, number: int, *, seconds: float = 60.0) -> None:
        """Wait until generation `number`, or a later one, is active. Raises an error on an abort or a timeout."""

    @CALLS.declared("certs.progress", right="read")
    def progress(self, number: int) -> str:
        """Return the progress of generation `number` as one line of text."""

    @CALLS.declared("certs.verify")
    def verify(self) -> CertificateReportDict:
        """Check the node's certificate files, and return a report whose `problems` lists any faults."""

    @CALLS.declared("certs.export")
    @draws_one_id
    def export(self, request: bytes, *, observer: bool = False, reason: str = "", author: str = "") -> dict[str, Value]:
        """Admit the host that created the request file, as a voter or an observer. Return its certificate bundle."""


class RemoteTeardownInternals(NamedTuple):
    """The private call of `RemoteTeardown` that the command line makes."""

    destroy_this_host: Callable[..., str]


class RemoteTeardown(ApiPart):
    """`Node.teardown` in another process."""

    @CALLS.declared("teardown.plan")
    def plan(self, *, keep_software: bool = False, keep_data: bool = False) -> list[dict[str, Value]]:
        """Return the steps that `destroy` would take on every node."""

    @CALLS.declared("teardown.progress")
    def progress(self) -> TeardownProgressDict:
        """Return the progress of `destroy`."""

    @CALLS.declared("teardown.destroy_this_host", part=lambda node: internals(node).destruction)
    def _destroy_this_host(
        self,
        confirm: str,
        *,
        keep_software: bool = False,
        keep_data: bool = False,
        dry_run: bool = False,
        reason: str = "",
        author: str = "",
    ) -> str:
        """Start tearing down only this node, and return the id of the event. A working member refuses the call.

        With `dry_run`, only check that the node is not a working member, and return "".
        """

    @property
    def _internals(self) -> RemoteTeardownInternals:
        return RemoteTeardownInternals(self._destroy_this_host)


class _ControlClient(StreamClient):
    """Makes each call on its own connection to the control socket."""

    def connection(self) -> NodeConnection:
        """Return a new connection. Each call has its own, so that the call ends when the client exits."""
        return NodeConnection(choose_socket(socket_at(self._socket_path, CONTROL)), reconnects=False)

    def release(self, connection: NodeConnection) -> None:
        """Close the connection of a finished call."""
        connection.drop()

    def patience(self, seconds: float | None = None) -> float:
        """Return how long a call waits for the node to be reachable, which is the call's entire timeout.

        No shorter limit is needed, because connecting fails immediately if no node is running.
        """
        return ANSWER_SECONDS if seconds is None else seconds


class ClusterClient(StatusApi):
    """The part of `Client` that manages the cluster itself. Each call uses its own connection."""

    def __init__(self, path: str | os.PathLike[str], *, timeout: float = ANSWER_SECONDS) -> None:
        super().__init__(_ControlClient(path, timeout))
        self._client.know(CALLS)
        self.members = RemoteMembers(self._client)
        self.tokens = RemoteTokens(self._client)
        self.backups = RemoteBackups(self._client)
        self.certs = RemoteCerts(self._client)
        self.teardown = RemoteTeardown(self._client)

    @CALLS.declared("audit", right="change")
    def audit(self, limit: int = 100) -> list[AuditedDict]:
        """Return the latest changes made by operators and applications. See `Node.audit`."""

    @CALLS.declared("transfer", right="change")
    @draws_one_id
    def transfer(self, node: str | None = None, *, reason: str = "", author: str = "") -> str:
        """Make another member the leader.

        Args:
            node: The member's name or id. By default, the leader chooses another voter, preferring a nearby one that
                has caught up.
            reason, author: Recorded in the audit trail.

        Returns:
            The id of the new leader.
        """

    @CALLS.declared("destroy")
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
        """Start destroying the cluster named `confirm`. Return the id of the event that every node records."""

    @CALLS.declared("bury", part=internals)
    def bury(self, tombstone: bytes) -> str:
        """Tear the node down, given a tombstone that proves that its cluster was destroyed. Return the event's id."""

    def _every(self, every: float = 1.0) -> None:
        """Yield the node's status every `every` seconds, until the iterator is closed."""

    # `ControlServer` executes this call.
    watch_status, awatch_status = CALLS.stream(
        "status.watch", _every, yields=Returns[NodeStatus], workers=False, right="read"
    )

    def verify(
        self, *, deadline: float = limits.VERIFY_SECONDS, progress: Callable[[str], None] = lambda text: None
    ) -> dict[str, Value]:
        """Compare the tables of all members. See `Node.verify`.

        Args:
            deadline: The timeout for the comparison, in seconds.
            progress: Called with a line of text at each step.

        Returns:
            The fields of the report, with its `verdict` and `error`.
        """
        report = None
        for step in self.stream("verify", deadline=deadline):
            if "progress" in step:
                progress(step["progress"])
            else:
                report = step["report"]
        if report is None:
            raise FrameError("the node's answer has no report", subject=self.path)
        return report  # type: ignore[no-any-return]


CALLS.add(SocketCall("backup", run=_backup, workers=False, is_stream=True))
CALLS.add(SocketCall("verify", run=_verify, workers=False, right="change", is_stream=True))
