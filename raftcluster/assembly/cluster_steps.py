"""The service's side of `Client.cluster`: the steps by which a running host enters and leaves clusters.

`remote_cluster` documents the steps. Whatever can be refused is refused while the node still runs, so that a mistyped
invitation does not hold up any mail.
"""

import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftcluster.assembly.remote_cluster import CALLS, Standing
from raftcluster.assembly.restarts import Restarter, read_own_view
from raftcluster.codec import Value
from raftcluster.errors import (
    InProgress,
    OutcomeUnknown,
    RaftclusterError,
    Rejected,
    Removed,
    TryAgain,
    Unavailable,
)
from raftcluster.internal.arguments import invalid, to_address
from raftcluster.internal.records import plain
from raftcluster.internal.retries.commitment import Parts
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle import exchange, keeping_data
from raftcluster.lifecycle.destruction import QUORUM_SECONDS, check_confirmed
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.lifecycle.teardown_watch import TEARDOWN_SECONDS, undivided_error
from raftcluster.membership.api import MEMBER_CHANGE_TIMEOUT, check_note
from raftcluster.membership.changes.removal import check_no_other_removal
from raftcluster.membership.joining import join as joining
from raftcluster.membership.joining.comparison import Comparison
from raftcluster.membership.joining.node_record import JOINED_WITH, LEFT
from raftcluster.membership.state.records import rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown.destruction import DESTROY_TIMEOUT
from raftcluster.membership.trust.manifests import is_endorsed
from raftcluster.node.backend import NodeBackend
from raftcluster.storage.directory import refusals
from raftcluster.transport import mint
from raftcluster.transport.certificates import Token

_HOST_OPTIONS: Final = frozenset(["node", "listen", "advertise", "firewall", "realm", "arbiter"])
"""The arguments of `join` that the command line may give in place of the service's."""
_READ_SECONDS: Final = 2.0
"""How long a host waits for its quorum before it counts as cut off."""
_RETRY_SECONDS: Final = 0.2


class ClusterSteps:
    """Executes the calls of `remote_cluster.CALLS`, on the threads of the control socket."""

    calls = CALLS

    def __init__(self, restarter: Restarter) -> None:
        self._restarter = restarter
        self._directory = restarter.directory

    @property
    def _node(self) -> NodeBackend:
        return self._restarter.node

    def state(self) -> Standing:
        """Implement `ClusterHost.state`."""
        node = self._node
        view, _ = read_own_view(node)
        if view.destruction is not None or view.removing == node.api.id:
            return "leaving"
        if self._is_alone(view):
            return "standalone"
        try:
            view = node.api.query("cluster", ClusterView.read, consistency="linearizable", deadline=_READ_SECONDS)
        except Unavailable:
            is_catching_up = node.api.id not in view.members and node.mesh.links()
            return "joining" if is_catching_up else "cut-off"
        me = view.members.get(node.api.id)
        return "joining" if me is None or me.role == "learner" else "member"

    def _is_alone(self, view: ClusterView) -> bool:
        return view.live().keys() == {self._node.api.id}

    # ---- Admitting other hosts

    def may_need_restart(self) -> bool:
        """Return True if `reachable_node` may have to restart the node."""
        return self._directory.can_close_port

    def reachable_node(self) -> NodeBackend:
        """Open the cluster's port if it is closed, and return the node."""
        return self._restarter.take(self._open_port)

    def _open_port(self) -> NodeBackend:
        self._restarter.keep_port_open()
        if self._directory.is_port_closed():
            self._restarter.restart(partial(self._directory.set_port, is_open=True))
        node = self._node
        address = tuple(node.metadata["advertise"])

        def is_recorded() -> bool:
            me = node.api.members.get(node.api.id)
            return (me.host, me.port) == address

        if node.metadata.get("announce") and not self._restarter.wait_until(is_recorded, QUORUM_SECONDS):
            raise Unavailable("this host's new address is not recorded yet", subject=node.api.name, remedy="try again")
        return node

    # ---- Joining

    def join(
        self,
        *,
        invitation: str,
        dry_run: bool = False,
        reason: str = "",
        options: Mapping[str, Any] | None = None,
        defaults: Mapping[str, Any] | None = None,
    ) -> Value:
        """Implement `ClusterHost.join`. Return the result as "joined", and the texts of its progress as "notes"."""
        address, token = _parse_invitation(invitation)
        notes = _Notes()
        member = self._new_member(options, defaults)
        join = partial(self._directory.join, member, address=address, token=token, reason=reason, progress=notes.add)

        def step() -> joining.Joined:
            if token.id in self._node.metadata.get(JOINED_WITH, ()):
                return join()  # It only returns the earlier result.
            self._check_alone()
            if any(each.token_id == token.id for each in self._node.api.tokens.list()):
                name = self._node.api.name
                raise Rejected(f"{name} has made this invitation", subject=name, remedy="use it on the invited host")
            if dry_run:
                return self._preview(join)
            # An interrupted join may have used the token, with which only that join can go on.
            if not self._has_begun_to_join():
                join(dry_run=True, progress=lambda text: None)
            return self._restart_to_join(join)

        return notes.with_result(self._restarter.take(step))

    def _restart_to_join(self, join: Callable[[], object], *, by_files: bool = False) -> joining.Joined:
        """Call `join` while the node still decides mail, by its own table. Restart it only for the exchange."""
        path = self._directory.path
        with self._node.pause_admissions():
            self._check_alone()  # The restart would cut off a host that has been admitted here meanwhile.
            try:
                self._restarter.suspend("this host is joining a cluster")
                with keeping_data.while_running(self._node.save_for_join):
                    join()
                self._directory.copy_tables(self._restarter.wait_until)
                if by_files:
                    self._directory.compare_with_copy(self._node.inventory())
            finally:
                self._restarter.restart(partial(keeping_data.finish, path))
        return joining.stored_result(path, self._node.directory.read_node())

    def _preview(self, join: Callable[..., joining.Joined]) -> joining.Joined:
        """Make a dry run. A wizard repeats it along with an interrupted join, which may have used the token."""
        try:
            return join(dry_run=True)
        except Rejected as error:
            if error.code != "token-replayed" or not self._has_begun_to_join():
                raise
        replaced = Comparison().replaced(self._node.inventory())
        return joining.Joined(node_id="", cluster_id="", cluster="", generation=0, members=[], replaced=replaced)

    def request_certificate(
        self, *, options: Mapping[str, Any] | None = None, defaults: Mapping[str, Any] | None = None
    ) -> Value:
        """Implement `ClusterHost.request_certificate`. Return the content of the file as "request", and "notes"."""
        notes = _Notes()

        def step() -> Value:
            self._check_alone()
            with refusals(Path(tempfile.gettempdir())), tempfile.TemporaryDirectory() as folder:
                file = Path(folder, "request")
                made = self._directory.request_certificate(self._new_member(options, defaults), file, notes.add)
                return {"request": file.read_bytes(), "node_id": made.node_id, "name": made.name, "notes": notes.texts}

        return self._restarter.take(step)

    def import_bundle(self, *, bundle: Value) -> Value:
        """Implement `ClusterHost.import_bundle` for the content of a bundle. The result is as for `join`."""
        notes = _Notes()

        def step() -> joining.Joined:
            with refusals(Path(tempfile.gettempdir())), tempfile.TemporaryDirectory() as folder:
                joining.write_bundle(folder, bundle)
                parsed = joining.read_bundle(folder)
                joined = joining.imported_earlier(self._directory.path, parsed)
                if joined is not None and joined.cluster_id == parsed.info.cluster_id:
                    return joined
                self._check_alone()
                if joined is not None or not self._has_begun_to_join():
                    text = "these certificates answer no open request of this host"
                    raise rejected("wrong-bundle", text, subject=self._node.api.name, remedy="make a new request")
                return self._restart_to_join(partial(self._directory.import_bundle, folder, notes.add), by_files=True)

        return notes.with_result(self._restarter.take(step))

    def _new_member(self, options: Mapping[str, Any] | None, defaults: Mapping[str, Any] | None) -> dict[str, Any]:
        for each in (options, defaults):
            if not isinstance(each, dict | None) or not _HOST_OPTIONS.issuperset(each or ()):
                raise invalid("options", each, f"give any of {', '.join(sorted(_HOST_OPTIONS))}")
        return self._directory.new_member(options or {}, defaults or {})

    def _has_begun_to_join(self) -> bool:
        node = self._node
        return exists(exchange.staging_folder(node.directory, node.metadata) / "new")

    def _check_alone(self) -> None:
        view, _ = read_own_view(self._node)
        if not self._is_alone(view):
            name = self._node.api.name
            raise rejected("has-members", f"{name} is already in a cluster", subject=name, remedy="leave it first")

    # ---- Leaving

    def dismantle(self, *, confirm: str, reason: str = "", author: str = "") -> None:
        """Implement `ClusterHost.dismantle`."""
        mint.check_interpreter(again=True)
        event_id = self._commit_dismantling(confirm, reason, author)

        def has_restarted() -> bool:
            left = self._node.metadata.get(LEFT, {})
            return left.get("event_id") == event_id and not self._restarter.handover.is_restarting

        # The members keep changing the cluster's tables for as long as they are dividing the held mail.
        change_counts = self._node.replication.replica.change_counts
        seen = change_counts["cluster"]
        while not self._restarter.wait_until(has_restarted, TEARDOWN_SECONDS):
            if change_counts["cluster"] == seen:
                text = "the dismantling is committed, but this host has not left yet"
                raise InProgress(text, subject=confirm, remedy="repeat the step")
            seen = change_counts["cluster"]
        if missing := self._directory.uninformed_hosts():
            raise undivided_error(missing, event_id)

    def _commit_dismantling(self, confirm: str, reason: str, author: str) -> str:
        return self._node.api.destroy(confirm, every_node=True, keep_data=True, reason=reason, author=author)

    def leave(self, *, confirm: str = "", reason: str = "", author: str = "") -> None:
        """Implement `ClusterHost.leave`."""
        check_note(author, reason)
        self._restarter.take(partial(self._leave, confirm, reason, author))

    def _leave(self, confirm: str, reason: str, author: str) -> None:
        node = self._node
        if confirm:
            check_confirmed(node.metadata, confirm)
        stay_alone = partial(self._stay_alone, is_confirmed=bool(confirm), reason=reason, author=author)
        if stay_alone():
            return
        mint.check_interpreter(again=True)  # Without new certificates, the host would be left without a node.
        handover = self._restarter.handover
        survived_removal = handover.survives_removal
        handover.survives_removal = True
        try:
            try:
                self._tell_cluster(is_confirmed=bool(confirm), reason=reason, author=author)
            except (Unavailable, OutcomeUnknown, InProgress, Rejected, Removed) as error:
                if not self._has_stopped():
                    self._overrule(error, is_confirmed=bool(confirm))
            if not stay_alone():  # The others may have left first.
                self._restarter.restart(partial(self._directory.go_on_alone, reason, author))
        finally:
            handover.survives_removal = survived_removal

    def _has_stopped(self) -> bool:
        return self._node.api.closed or isinstance(self._node.api.failure, Removed)

    def _overrule(self, cause: RaftclusterError, *, is_confirmed: bool) -> None:
        """Raise an error unless this host may leave although its cluster has not let it go."""
        node = self._node
        view, _ = read_own_view(node)
        if view.destruction is not None and is_endorsed(view.chain_voters(), view.destruction.signatures):
            # It ends without any other host, and a division of the held mail that is cut short leaves duplicates.
            raise InProgress("the cluster is still ending", subject=node.api.name, remedy="repeat the step") from cause
        if not is_confirmed:
            cluster = node.metadata["cluster"]
            text = (
                f"cluster {cluster} cannot let {node.api.name} go now: {cause.message}. If the host leaves anyway, "
                "there are two separate clusters, which may both have the same held messages and jobs"
            )
            remedy = "to leave anyway, confirm with the name of the cluster"
            raise rejected("not-confirmed", text, subject=cluster, remedy=remedy) from cause
        log_progress(f"warning: this host leaves without the consent of its cluster: {cause.message}")

    def _tell_cluster(self, *, is_confirmed: bool, reason: str, author: str) -> None:
        """Have the cluster let this host go. An election, or another change of the members, is waited out."""
        began = time.monotonic()
        while not self._has_stopped():
            try:
                self._ask_to_go(is_confirmed=is_confirmed, reason=reason, author=author)
                return
            except (Unavailable, Rejected) as error:  # Another host's step may have overtaken this one.
                is_busy = error.code in ("change-under-way", "generation-under-way")
                if time.monotonic() - began > (MEMBER_CHANGE_TIMEOUT if is_busy else QUORUM_SECONDS):
                    raise
            time.sleep(_RETRY_SECONDS)

    def _ask_to_go(self, *, is_confirmed: bool, reason: str, author: str) -> None:
        node = self._node
        view, _ = read_own_view(node)
        if view.destruction is None:
            view = node.api.query("cluster", ClusterView.read, consistency="linearizable", deadline=_READ_SECONDS)
        if view.destruction is None:
            if self._is_alone(view):
                return
            check_no_other_removal(view, node.api.id)
            voters = node.replication.runtime.call(lambda replica: replica.journal.voters())
            if voters != {node.api.id} or len(view.live()) > 2:
                self._remove_this_host(is_confirmed=is_confirmed, reason=reason, author=author)
                self._restarter.wait_until(self._has_stopped, QUORUM_SECONDS)  # It is out, even if it is not told.
                return
            # The partner has no vote, so the cluster ends with this host. Its tombstone tells the partner.
            self._commit_dismantling(node.metadata["cluster"], reason, author)
        if not self._restarter.wait_until(self._has_stopped, DESTROY_TIMEOUT):
            raise InProgress("too few voters have signed the end of the cluster", subject=node.api.name)

    def _remove_this_host(self, *, is_confirmed: bool, reason: str, author: str) -> None:
        remove = partial(self._node.api.members.remove, self._node.api.id, reason=reason, author=author)
        try:
            remove()
        except TryAgain as error:
            if error.code != "only-there" or not is_confirmed:
                raise
            remove(force=True)  # The host keeps all its held messages.

    def _stay_alone(self, *, is_confirmed: bool, reason: str, author: str) -> bool:
        """Revoke the invitations of a host that is alone, and close its port unless former members may need it.

        Return False if the host has a cluster to leave.
        """
        with Parts("leaving") as parts:
            while True:
                try:
                    view, invitations = read_own_view(self._node)
                except Unavailable, Removed:  # The node has just lost its cluster.
                    return False
                if not self._is_alone(view) or view.destruction is not None:
                    return False
                if not invitations:
                    break
                with suppress(Rejected):  # A host has just joined with it, which the next view shows.
                    self._node.api.tokens.revoke(invitations[0].token_id, reason=reason, author=author)
                    parts.has_begun = True
            if is_confirmed or not self._restarter.is_port_needed():
                self._restarter.close_port()
        return True


class _Notes:
    """Collects the texts of an operation's progress for the command line, and logs them."""

    def __init__(self) -> None:
        self.texts: list[Value] = []

    def add(self, text: str) -> None:
        log_progress(text)
        self.texts.append(text)

    def with_result(self, joined: joining.Joined) -> Value:
        return {"joined": plain(joined), "notes": self.texts}


def _parse_invitation(invitation: object) -> tuple[tuple[str, int], Token]:
    """Return the member's address and the token. No error quotes the token."""
    address, separator, token = str(invitation).strip().partition("/")
    if separator:
        parsed = Token.parse(token)
        with suppress(Rejected):
            return to_address(address, "invitation"), parsed
    raise Rejected("this text is not an invitation", subject="invitation", remedy="copy all of it")
