"""The calls of the core that only administrators make, and the client of the control socket that makes them."""

from __future__ import annotations

import builtins
import os
import threading
from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import Any, Final

from raftcluster.calls.call import Call
from raftcluster.calls.call_table import ApiPart, CallTable, Returns
from raftcluster.calls.items import Items
from raftcluster.calls.node_client import ANSWER_SECONDS
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.results import (
    AuditedDict,
    BackupScheduleDict,
    CertificateReportDict,
    ClusterFactsDict,
    DeskLinkDict,
    FeatureDict,
    HierarchyDict,
    InvitationDict,
    IssuedInvitationDict,
    MemberDict,
    RevokedLinksDict,
    TeardownProgressDict,
    WebTokenDict,
)
from raftcluster.codec import Value
from raftcluster.errors import FrameError, OutcomeUnknown, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.request_ids import draws_one_id
from raftcluster.leases.remote import RemoteLeases
from raftcluster.lifecycle.backup.file import save_and_verify
from raftcluster.server.access import choose_socket
from raftcluster.server.api import NodeApi
from raftcluster.server.web import desk_links as links
from raftcluster.server.web import tokens as web_tokens
from raftcluster.status import NodeStatus

HOUR: Final = 3600.0
CALLS: Final = CallTable()


# ---- What the node executes, where one of its methods is not enough


class StatusWatch:
    """An endless stream of `status()`, one every `every` seconds."""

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
        """End the stream. Any thread may call this, even while the stream waits, and more than once."""
        self._closed.set()


def _invite(node: Any, *, name: str, ttl_s: float = HOUR, **options: Any) -> Value:
    return _invitation(node, name, node.members.invite(name, ttl_s, **options))


def _replace(node: Any, *, old: str, new: str, ttl_s: float = HOUR, **options: Any) -> Value:
    return _invitation(node, new, node.members.replace(old, new, ttl_s, **options))


def _invitation(node: Any, name: str, token: object) -> Value:
    own = node.members.get(node.id)
    invitation = {"name": name, "token": str(token), "host": own.host, "port": own.port}
    return {**invitation, "needs_app": True} if node.has_app else invitation


def _backup(node: Any, *, local: bool = False, with_mail: bool = False) -> Items:
    return Items(node.backup_content(consistency="local" if local else "linearizable", with_mail=with_mail))


def _verify(node: Any, *, deadline: float) -> Items:
    steps = node.verification(deadline=deadline)
    return Items(steps, lambda step: {"progress": step} if isinstance(step, str) else {"report": step.values()})


# ---- The calls


class RemoteMembers(ApiPart):
    """`Node.members` in another process. Nodes are given by name or id."""

    @CALLS.declared("members.facts", right="read")
    def facts(self) -> ClusterFactsDict:
        """Return the cluster's id, name, product and trust realm."""

    @CALLS.declared("members.features", right="read")
    def features(self) -> builtins.list[FeatureDict]:
        """Return the features of the members' programs.

        Each has its `name`, whether it is `enabled`, and in `missing` the members that do not support it.
        """

    @CALLS.declared("members.list", right="read")
    def list(self, *, removed: bool = False) -> builtins.list[MemberDict]:
        """Return the members in the order of their names; with `removed`, also the former ones."""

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
            ttl_s: The seconds for which the invitation is valid.
            addresses: The members' firewalls admit these meanwhile. By default they are those to which the name
                resolves.
            observer: If true, the host joins as an observer, which has all data and never votes.
            reason, author: These are kept in the audit trail.

        Returns:
            The `name`, the secret `token`, and the `host` and `port` at which to join.
        """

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
        """Remove the member `old` and invite the host `new`. `force` is as for `remove`, the rest as for `invite`."""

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
        """Give a member another name, and return its record."""

    @CALLS.declared("members.prefer", right="change")
    @draws_one_id
    def prefer(self, names: Sequence[str], *, reason: str = "", author: str = "") -> builtins.list[str]:
        """Name the members that should lead, or none with an empty list. Return their sorted names."""

    @CALLS.declared("members.preferred", right="read")
    def preferred(self) -> builtins.list[str]:
        """Return the sorted names of the members that are preferred as the leader."""

    @CALLS.declared("members.confirm_clock")
    @draws_one_id
    def confirm_clock(self, today: str) -> None:
        """Confirm the leader's clock with today's date, so that cluster time that is days behind jumps to it."""

    @CALLS.declared("members.rename_product")
    @draws_one_id
    def rename_product(self, product: str, *, reason: str = "", author: str = "") -> None:
        """Give the cluster's product another name. Then restart the nodes one by one with it."""


class RemoteBackups(ApiPart):
    """`Node.backups` in another process."""

    @CALLS.declared("backups.schedule")
    def schedule(
        self, folder: str, *, every: float | str = 24 * HOUR, keep: int = 7, with_mail: bool = False
    ) -> BackupScheduleDict:
        """Have the node write backups regularly.

        Args:
            folder: The absolute path of the folder for the files.
            every: The seconds from one backup to the next.
            keep: The number of the newest files that are kept.
            with_mail: Include the held messages.
        """

    @CALLS.declared("backups.cancel")
    def cancel(self) -> None:
        """End the schedule. The files stay."""

    @CALLS.declared("backups.status", right="read")
    def status(self) -> BackupScheduleDict:
        """Return the schedule and its files. The result is empty if there is no schedule."""


class RemoteTokens(ApiPart):
    """`Node.tokens` in another process."""

    @CALLS.declared("tokens.list")
    def list(self) -> builtins.list[InvitationDict]:
        """Return the open, used and revoked invitations, without their secrets."""

    @CALLS.declared("tokens.revoke")
    @draws_one_id
    def revoke(self, token_id: str, *, reason: str = "", author: str = "") -> None:
        """Make a token invalid."""


class RemoteCerts(ApiPart):
    """`Node.certs` in another process."""

    @CALLS.declared("certs.show", right="read")
    def show(self) -> HierarchyDict:
        """Return the active generation of certificates, and the next one if it is in preparation."""

    @CALLS.declared("certs.rotate")
    @draws_one_id
    def rotate(self, *, exclude: Sequence[str] = (), reason: str = "", author: str = "") -> int:
        """Begin a new generation, without the members `exclude`. Returns its number at once."""

    @CALLS.declared("certs.abort")
    @draws_one_id
    def abort(self, *, reason: str = "", author: str = "") -> int:
        """Abort the generation in preparation, unless it is minted. Returns its number."""

    @CALLS.declared("certs.wait")
    def wait(self, number: int, *, seconds: float = 60.0) -> None:
        """Return when this generation is active. Raises if it was aborted."""

    @CALLS.declared("certs.progress", right="read")
    def progress(self, number: int) -> str:
        """Return the progress of this generation, in one line."""

    @CALLS.declared("certs.verify")
    def verify(self) -> CertificateReportDict:
        """Check the node's certificate files; `problems` lists the faults."""

    @CALLS.declared("certs.export")
    @draws_one_id
    def export(self, request: bytes, *, observer: bool = False, reason: str = "", author: str = "") -> dict[str, Value]:
        """Admit the host with this request file, as a voter or an observer. Returns the bundle for it."""


class RemoteTeardown(ApiPart):
    """`Node.teardown` in another process."""

    @CALLS.declared("teardown.plan")
    def plan(self, *, keep_software: bool = False) -> list[dict[str, Value]]:
        """Return the steps that `destroy` would take on every node."""

    @CALLS.declared("teardown.progress")
    def progress(self) -> TeardownProgressDict:
        """Return the progress of `destroy`."""


class CoreClient(NodeApi):
    """The part of `Client` that every cluster has. Each call has a connection of its own."""

    def __init__(self, path: str | os.PathLike[str], *, timeout: float = ANSWER_SECONDS) -> None:
        super().__init__(path, timeout)
        self.know(CALLS)
        self.lease = RemoteLeases(self)
        self.members = RemoteMembers(self)
        self.tokens = RemoteTokens(self)
        self.backups = RemoteBackups(self)
        self.certs = RemoteCerts(self)
        self.teardown = RemoteTeardown(self)

    @CALLS.declared("audit", right="change")
    def audit(self, limit: int = 100) -> list[AuditedDict]:
        """Return the newest changes that operators and programs have made: see `Node.audit`."""

    @CALLS.declared("transfer", right="change")
    @draws_one_id
    def transfer(self, node: str | None = None, *, reason: str = "", author: str = "") -> str:
        """Make another member the leader.

        Args:
            node: The member's name or id. By default it is the voter whose log is most advanced.
            reason, author: These are kept in the audit trail.

        Returns:
            The id of the new leader.
        """

    @CALLS.declared("destroy")
    @draws_one_id
    def destroy(
        self, confirm: str, *, every_node: bool = False, keep_software: bool = False, reason: str = "", author: str = ""
    ) -> str:
        """Begin to destroy the cluster, whose name is `confirm`. Return the id of the event that every node records."""

    @CALLS.declared("bury")
    def bury(self, tombstone: bytes) -> str:
        """Remove the node, since the tombstone proves that its cluster was destroyed. Returns the event's id."""

    @CALLS.declared("web.token", web_tokens.issue)
    @draws_one_id
    def web_token(
        self, *, metrics: bool = False, desk: str | None = None, lifetime: float | None = None, author: str = ""
    ) -> WebTokenDict:
        """Issue a token for this node's web server. By default it opens the status page and the metrics.

        Args:
            metrics: Make a token that opens only `/metrics`.
            desk: Make a token that opens only the help desk, at every member. This name becomes the author of its
                holder's changes.
            lifetime: The seconds for which the token is valid. By default that is 12 hours, and for metrics for ever.
            author: Who issues a token for the help desk, for the audit trail.

        Returns:
            The secret `token`, and when it `expires`, in seconds since the epoch. That is None if it never does.
            A token for the help desk also has an `id`. Without a quorum it has none, and only this node accepts it.

        Raises:
            Rejected: An argument is wrong, or `desk` is given in a cluster without mail.
        """

    @CALLS.declared("web.revoke", web_tokens.revoke)
    @draws_one_id
    def revoke_web_tokens(self, *, author: str = "") -> RevokedLinksDict:
        """Invalidate all tokens that open this node's web server. So the help desk's links end at all members.

        Args:
            author: Who withdraws the links, for the audit trail.

        Returns:
            The number of withdrawn `links`. Without a quorum that is None: this node refuses them from now on, but the
            other members accept them until the call is repeated with a quorum.
        """

    @CALLS.declared("web.links", links.listed, right="change")
    def desk_links(self) -> list[DeskLinkDict]:
        """Return the valid links to the help desk, oldest first and without their secrets.

        Each has its `id`, the holder's `name`, its `author`, the time at which it was `issued` in milliseconds since
        the epoch, and the time at which it `expires` in seconds.
        """

    @CALLS.declared("web.withdraw", links.withdraw, right="change")
    @draws_one_id
    def withdraw_desk_link(self, link: str, *, reason: str = "", author: str = "") -> DeskLinkDict:
        """End one link to the help desk at all members.

        Args:
            link: The id of the link.
            reason, author: These are kept in the audit trail.

        Returns:
            The link, as `desk_links` has listed it.

        Raises:
            Rejected: No valid link has this id.
            Unavailable: There is no quorum.
        """

    def _every(self, every: float = 1.0) -> None:
        """Yield the node's status every `every` seconds, until the iterator is closed."""

    # `ControlServer` executes this call.
    watch_status, awatch_status = CALLS.stream(
        "status.watch", _every, yields=Returns[NodeStatus], workers=False, right="read"
    )

    def backup(
        self,
        path: str | os.PathLike[str],
        *,
        local: bool = False,
        with_mail: bool = False,
        progress: Callable[[str], None] = lambda text: None,
    ) -> dict[str, Value]:
        """Write the state of the cluster to a file, and verify that: see `Node.backup`.

        Args:
            path: The new file. This process writes it, not the node.
            local: Write the state that the node has applied, which needs no quorum.
            with_mail: Include the held messages.
            progress: This is called with a line of text at each step.

        Returns:
            The summary of the file.

        Raises:
            Unavailable: The node has disconnected meanwhile. No file is left.
            BackupIncomplete: No intact copy of some held messages could be had. The file is written without them.
        """
        try:
            return asdict(save_and_verify(path, self.stream("backup", local=local, with_mail=with_mail), progress))
        except OutcomeUnknown as error:
            raise Unavailable(
                "the node disconnected during the backup; no file is left", subject=self.path, remedy="try again"
            ) from error

    def verify(
        self, *, deadline: float = limits.VERIFY_SECONDS, progress: Callable[[str], None] = lambda text: None
    ) -> dict[str, Value]:
        """Compare the tables of all members: see `Node.verify`.

        Args:
            deadline: The seconds that the comparison may take.
            progress: This is called with a line of text at each step.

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

    def connection(self) -> NodeConnection:
        """Return a new connection, so that a client that exits ends its call."""
        return NodeConnection(choose_socket(self._socket_path), reconnects=False)

    def release(self, connection: NodeConnection) -> None:
        """Close the connection of a call that has ended."""
        connection.drop()

    def patience(self, seconds: float | None = None) -> float:
        """Return the time of the whole call, since the connection fails at once if there is no node."""
        return ANSWER_SECONDS if seconds is None else seconds


CALLS.add(Call("backup", run=_backup, workers=False, is_stream=True))
CALLS.add(Call("verify", run=_verify, workers=False, right="change", is_stream=True))
