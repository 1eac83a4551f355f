"""Destruction of a cluster, from the operator's request to the removal of the last file.

`ClusterDestruction` plans and commits the destruction on a running node, and `finish` completes it on a stopped one.
The steps in between are in `membership.teardown`: `destruction` collects the signatures for the `tombstone`, and
`destruction_recorder` records it and marks the data directory. The teardown of a single host skips those steps, and
starts with `mark_this_host`.
"""

__lazy_modules__ = [
    "raftcluster.hosts.firewall.nft",
    "raftcluster.hosts.firewall.table",
    "raftcluster.lifecycle.forming.mark",
    "raftcluster.lifecycle.teardown_steps",
    "raftcluster.lifecycle.teardown_watch",
    "raftcluster.membership.trust.manifest_chain",
]

import fcntl
import os
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import (
    FrameError,
    MissingPrivilege,
    RaftclusterError,
    Refusal,
    Rejected,
    StorageFull,
    Unavailable,
)
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.table import table_name
from raftcluster.hosts.installation import installed_software
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.error_classes import NOT_ENABLED, try_again
from raftcluster.internal.host import Host
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from raftcluster.internal.offers import offered
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.directory_owner import as_owner
from raftcluster.internal.system.file_status import exists, is_dir, is_file, tree_without_links
from raftcluster.internal.system.launcher import local_command, this_host_command
from raftcluster.internal.system.volumes import own_names
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.lifecycle.teardown_steps import Step, describe, from_notes, other_steps, removal
from raftcluster.lifecycle.teardown_watch import unreached_error, unreached_steps
from raftcluster.membership.api import PING_TIMEOUT, POLL_INTERVAL, administer, check_note, cluster_info, read
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.joining.node_record import LEFT
from raftcluster.membership.state.records import Member, rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown import cleanup
from raftcluster.membership.teardown.destruction import unsigned_remedy
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.membership.teardown.division import Divisible
from raftcluster.membership.teardown.tombstone import Archive, DestructionStatement, find_tombstone, signatures_awaited
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.manifest_chain import signers
from raftcluster.storage import disk
from raftcluster.storage.directory import DESTROYED, DataDirectory, archive, node_names, refusals, replace_file
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.transport.handshake import JOIN
from raftcluster.transport.stream import TlsStream

log = get_queued_logger("raftcluster.cluster")

_PLAN_OPTIONS: Final = ("keep_software", "keep_data")
"""The keys that a request for a member's teardown plan may have besides "plan". Each is present only if it is true."""
_DISK_FULL: Final = "cannot keep its data, because its disk is full"
"""The whole plan of a member that refuses. The text is part of the protocol with members of 2.0."""
REACH_SECONDS: Final = 2.0
"""How long `destroy` waits for a member that has no link. That is enough to replace a link."""
QUORUM_SECONDS: Final = 5.0
"""How long a node must be without a quorum before it may be torn down alone.

This is long enough for an election or a restart.
"""
_POLL_SECONDS: Final = 0.1
_CONCURRENT_PLANS: Final = 16
"""Maximum number of members that are asked for their plans at once."""


class ClusterDestruction:
    """A running node's part in destroying the cluster.

    May be used from any thread except the tick thread. Raises the same errors as `Members`.
    """

    def __init__(
        self,
        host: Host,
        directory: DataDirectory,
        open_stream: Callable[[str, str], TlsStream],
        recorder: Recorder,
        quorum: Callable[[], Quorum],
        answered_since: Callable[[float], frozenset[str]],
        on_destroyed: Callable[[], None],
        notes: Callable[[], Sequence[str]],
        divisibles: Sequence[Divisible] = (),
    ) -> None:
        """Store the parts of the node that the destruction needs.

        `answered_since` pings the members, and returns those that have answered since a monotonic time. `on_destroyed`
        must close the node and remove its data, from another thread. `notes` returns the notes that the node's
        extensions have for the operator.
        """
        self._host = host
        self._directory = directory
        self._open_stream = open_stream
        self._recorder = recorder
        self._on_destroyed = on_destroyed
        self._marking = threading.Lock()
        self._quorum = quorum
        self._answered_since = answered_since
        self._notes = notes
        self._divisibles = divisibles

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
        """Commit to destroying the cluster named `confirm`. The decision is committed when the call returns.

        Software installed by `push` is removed as well, unless `keep_software` or `keep_data` is set.

        Returns:
            The id of the event that every node records before it removes data. Calling again returns the same id.

        Raises:
            Rejected: The cluster has a different name, or there are other members and `every_node` is not set.
            TryAgain: Too few of the members that must sign the tombstone are up (code `endorsement-needed`).
            Incomplete: The decision is committed, but some members did not answer. The `subject` is the event's id.
                Never raised with `keep_data`: the other hosts go on running, and tell such a member on its return.
        """
        view = read(self._host)
        silent: set[str] = set()
        if view.destruction is not None and confirm == cluster_info(view).name:
            event_id = view.destruction.event_id  # The other members may be gone by now, so do not ask for a quorum.
            silent = view.live().keys() - self._quorum().up
        elif keep_data:
            if confirm == cluster_info(view).name and (earlier := self._finished_leave()):
                return earlier
            self.plan(keep_data=True)  # It raises if a member cannot keep its data.
            command = ["dismantle", str(uuid.uuid4()), confirm, every_node, reason]
            event_id = str(administer(self._host, command, author, reason))
        else:
            self._check_signers()
            silent = self._silent_members()
            command = ["destroy", str(uuid.uuid4()), confirm, every_node, reason, keep_software]
            event_id = str(administer(self._host, command, author, reason))
        with suppress(Unavailable):  # The node may have closed already.
            view = read(self._host)
        if view.destruction is not None and view.is_dismantled != keep_data:
            outcome = "keep" if view.is_dismantled else "delete"
            text = f"cluster {confirm} is already being destroyed, and its members {outcome} their data"
            raise rejected("destroyed", text, subject=confirm)
        if keep_data:
            return event_id
        silent.difference_update(view.destruction.recorded if view.destruction else ())
        if names := sorted(each.name for each in view.live().values() if each.node_id in silent):
            raise unreached_error(names, event_id)
        return event_id

    def _silent_members(self) -> set[str]:
        """Return the ids of the members that answer no ping. After the decision, the node may close at any moment."""
        members = set(read(self._host).live())
        since = time.monotonic()
        while silent := members - self._answered_since(since):
            # A member that has a link may only be busy.
            patience = REACH_SECONDS if silent.isdisjoint(self._quorum().up) else PING_TIMEOUT
            if time.monotonic() - since >= patience:
                break
            threading.Event().wait(POLL_INTERVAL)
        return silent

    def _finished_leave(self) -> str:
        """If this node has left a cluster with its data and has been alone since, return the event's id, or else ""."""
        left = self._directory.read_node().get(LEFT)
        return str(left["event_id"]) if left and len(read(self._host).members) == 1 else ""

    def _check_all_can_keep_data(self) -> None:
        """Raise `TryAgain` unless all members run a release that can keep its data."""
        view = read(self._host)
        if SAFE_DEFAULTS not in view.enabled:
            members = view.live().values()
            behind = sorted(each.name for each in members if SAFE_DEFAULTS not in view.reported.get(each.node_id, ()))
            raise try_again(
                NOT_ENABLED,
                f"keeping the data needs release 2.0 on every member; waiting for: {', '.join(behind)}",
                subject=SAFE_DEFAULTS,
                remedy="upgrade and start those members, or remove them",
            )

    def _check_signers(self) -> None:
        view = read(self._host)
        if view.destruction is not None:
            return
        quorum = self._quorum()
        # The chain may still name a voter that was just removed, so a quorum can commit a decision that it cannot sign.
        if quorum.has_quorum() and view.head is not None and not self._can_sign(view):
            absent = view.chain_voters().keys() - quorum.up
            down = sorted(each.name for each in view.live().values() if each.node_id in absent)
            raise try_again(
                "endorsement-needed",
                f"too few members are up to sign the tombstone; down: {', '.join(down)}",
                subject=cluster_info(view).name,
                remedy=unsigned_remedy(),
            )

    @offered()
    def destroy_this_host(
        self,
        confirm: str,
        *,
        keep_software: bool = False,
        keep_data: bool = False,
        dry_run: bool = False,
        reason: str = "",
        author: str = "",
    ) -> str:
        """Stop this node and remove or keep its data, without involving the other members. Return the event's id.

        The call returns once the teardown has started. With `dry_run`, it only checks that the node is not a working
        member, and returns "".

        Raises:
            Rejected: The node is a working member (code `working-member`), or `confirm` is not the cluster's name.
        """
        node = self._directory.read_node()
        if not dry_run:
            check_confirmed(node, confirm)
        if keep_data and (earlier := self._finished_leave()):
            return "" if dry_run else earlier
        self._check_not_working(node)
        if dry_run:
            return ""
        with self._marking:
            if marked := cleanup.find_marker(self._directory.path):
                return marked.event_id
            if keep_data:
                marker = cleanup.find_leave_marker(self._directory.path)
                event_id = (marker or mark_leaving(self._directory, reason, author)).event_id
            else:
                event_id = mark_this_host(self._directory, node, self._recorder, confirm, keep_software, reason, author)
            log.warning(
                "destroy --this-host: stopping this node and %s its data", "keeping" if keep_data else "removing"
            )
        self._on_destroyed()
        return event_id

    def _check_not_working(self, node: Mapping[str, Any]) -> None:
        """Raise `Rejected` if this node is a member of a cluster that has a quorum.

        The exception is a cluster that is being destroyed, but has too few members up to sign its tombstone.
        """
        view = self._view_with_quorum()
        if view is None or self._host.id not in view.live():
            return
        name = view.live()[self._host.id].name
        remedy = f"run {local_command(self._directory.path, 'members', 'remove', name)} first"
        if view.destruction is not None:
            if not self._can_sign(view):
                return
            destroy = local_command(self._directory.path, "destroy")
            remedy = f"the cluster is being destroyed, including this host: run {destroy} to wait for that"
        elif len(view.live()) > 1 and self._quorum().voters == {self._host.id}:
            remedy = "it is the only voter: run this command again with --every-node instead of --this-host"
        elif len(view.live()) == 1:
            remedy = "it is the only member: run this command again without --this-host"
        text = f"{name} is a working member of cluster {node['cluster']}"
        raise rejected("working-member", text, subject=name, remedy=remedy)

    def _view_with_quorum(self) -> ClusterView | None:
        """Return the cluster's tables, or None if this node reaches no quorum within `QUORUM_SECONDS`."""
        end = time.monotonic() + QUORUM_SECONDS
        while (left := end - time.monotonic()) > 0:
            try:
                return self._host.query("cluster", ClusterView.read, consistency="linearizable", deadline=left)
            except Unavailable:
                threading.Event().wait(_POLL_SECONDS)
        # A member that is still catching up cannot read either, but it has links.
        return read(self._host) if self._quorum().has_quorum() else None

    def _can_sign(self, view: ClusterView) -> bool:
        """Return True if enough of the tombstone's signers are up or have already signed."""
        signed = view.destruction.signatures if view.destruction else {}
        quorum = self._quorum()
        return len(view.chain_voters().keys() & {*quorum.up, *signed}) >= signatures_awaited(view, quorum.voters)

    def plan(self, *, keep_software: bool = False, keep_data: bool = False) -> list[dict[str, Value]]:
        """Implement `Teardown.plan`."""
        self._check_signers()
        if keep_data:
            self._check_all_can_keep_data()
        options = {name: True for name, is_set in zip(_PLAN_OPTIONS, (keep_software, keep_data), strict=True) if is_set}
        members = sorted(read(self._host).live().values(), key=lambda each: each.name)
        # Each member that is down may cost a timeout, and the operator's prompt waits for the plan.
        with ThreadPool(_CONCURRENT_PLANS, "raftcluster-plan") as pool:
            return list(pool.map(lambda member: self._plan_of(member, options), members))

    def _plan_of(self, member: Member, options: Mapping[str, bool]) -> dict[str, Value]:
        steps = unreached_steps()
        reached = False
        try:
            own = member.node_id == self._host.id
            steps = self.steps(**options) if own else self._ask_plan(member.node_id, options)
            reached = True
        except RaftclusterError as error:
            log.info("no plan from %s: %s", member.name, error)
        if steps == other_steps(_DISK_FULL):
            raise StorageFull(f"{member.name} {_DISK_FULL}", subject=member.name, remedy="free disk space there")
        row = {"node": member.name, "node_id": member.node_id, "reached": reached}
        return {**row, "steps": list(map(describe, steps)), "actions": steps}

    def _ask_plan(self, peer: str, options: Mapping[str, bool]) -> list[Step]:
        with closing(self._open_stream(peer, JOIN)) as stream:
            request: dict[str, Value] = {"plan": True, **options}
            stream.send(request)
            answer = stream.receive()
        match answer:
            case {"actions": list(steps)} if all(isinstance(each, dict) and "action" in each for each in steps):
                return steps
        raise FrameError("the answer is not a plan", subject=peer)

    def answer_plan(self, request: Value) -> Value:
        """If `request` asks for this node's teardown plan, return the answer. Otherwise return None."""
        if not isinstance(request, dict) or request.get("plan") is not True:
            return None
        return {"actions": self.steps(**{name: request.get(name) is True for name in _PLAN_OPTIONS})}

    def steps(self, keep_software: bool = False, keep_data: bool = False) -> list[Step]:
        """Return this node's teardown plan."""
        directory = self._directory
        system = self._recorder.system_log.system()
        if keep_data and not disk.has_space(directory.path):
            return other_steps(_DISK_FULL)
        steps = other_steps(
            f"record the event cluster-destroyed in {directory.events}" + (f" and {system}" if system else ""),
            f"keep the tombstone and the events in {archive(directory.path)}",
            "stop the node",
        )
        if keep_data:
            return steps + other_steps(*leaving_steps(directory.read_node()))
        lost = "".join(f", including its {each.name} ({each.count()})" for each in self._divisibles)
        return [
            *steps,
            *other_steps(f"delete the cluster's data{lost}; --keep-data would keep it"),
            *removal_steps(directory.path, directory.read_node(), keep_software),
            *from_notes(self._notes()),
        ]

    def progress(self) -> dict[str, Value]:
        """Implement `Teardown.progress`."""
        view = read(self._host)
        info = cluster_info(view)
        decided = view.destruction
        live = view.live()
        if decided is None or view.head is None:
            return {"event_id": None}
        manifest = view.head.content()
        signed = signers(manifest, DestructionStatement.of_view(view).pack(), decided.signatures)
        names = {each.node_id: each.name for each in view.members.values()}
        return {
            "event_id": decided.event_id,
            "signed": [names.get(each, each) for each in signed],
            "revision": view.revision,
            "needed": signatures_awaited(view, self._quorum().voters),
            "recorded": [names.get(each, each) for each in decided.recorded],
            "missing": sorted(each.name for each in live.values() if each.node_id not in decided.recorded),
            "tombstone": str(Archive(archive(self._directory.path)).tombstone(info.cluster_id)),
            "notes": [] if view.is_dismantled else [*self._notes()],
        }

    def answer(self, stream: TlsStream, request: Mapping[str, Value]) -> Value:
        """Return the answer to an unauthenticated client that asks for a tombstone.

        Raises `Rejected` for other requests.
        """
        if set(request) == {"tombstone"} and isinstance(request["tombstone"], str):
            return find_tombstone(self._directory.path, request["tombstone"])
        raise Rejected("unsupported request", subject=stream.address)


def _firewall_step(node: Mapping[str, Any]) -> str:
    table = table_name(node["node_id"])
    return f"delete the nftables table inet {table}" if node.get("firewall") else "no firewall table to delete"


def leaving_steps(node: Mapping[str, Any]) -> list[str]:
    """Describe the steps that `leaving.finish` takes for the node whose node.json has the content `node`."""
    return [
        _firewall_step(node),
        "replace the cluster's id, keys and certificates with new ones",
        "continue as a cluster of one with the data, except for the held messages that another host keeps",
    ]


def removal_steps(path: Path, node: Mapping[str, Any], keep_software: bool) -> list[Step]:
    """Describe the steps that `finish` and the removal of the installed software take for the node in `path`.

    `node` is the content of its node.json.
    """
    mark = Mark.of_node(path, node).file
    steps = other_steps(_firewall_step(node))
    if os.path.lexists(mark):
        steps += other_steps(f"remove {mark}")
    if marked := cleanup.find_marker(path):
        before = marked.before
        keep_software = keep_software or not marked.software
    elif exists(path / "VERSION"):
        before = DataDirectory.look(path).read_before()
    else:
        return steps
    removed = node_names(path) | (own_names(path) & {cleanup.MARKER})
    if kept := sorted(own_names(path) - removed - {DESTROYED}):
        last = f"keep {path}, with what is not the node's: {', '.join(kept)}"
    elif before.get("existed"):
        last = f"leave {path} as it was: empty"
    else:
        last = f"remove {' and '.join([str(path), *before.get('made', [])])}"
    return [
        *steps,
        *(removal(path / name, _size(path / name)) for name in sorted(removed)),
        *other_steps(last, *installed_software.steps(installed_software.here(), path, keep_software)),
    ]


def check_confirmed(node: Mapping[str, Any], confirm: str) -> None:
    """Raise `Rejected` unless `confirm` is the name of the node's cluster, or that name is unknown."""
    if node["cluster"] not in ("", confirm):
        text = f"to destroy the node on this host, confirm with the name of its cluster, not {confirm!a}"
        raise rejected("not-confirmed", text, subject=confirm)


def mark_this_host(
    directory: DataDirectory,
    node: Mapping[str, Any],
    recorder: Recorder,
    confirm: str,
    keep_software: bool,
    reason: str,
    author: str,
) -> str:
    """Commit to the teardown of this host alone, and return the id of its event. The directory must be locked.

    No tombstone is written, because other hosts would take a tombstone as proof that the whole cluster was destroyed.
    """
    check_confirmed(node, confirm)
    event_id = str(uuid.uuid4())
    recorder.note("node-destroyed", event_id=event_id, author=author, reason=reason)
    cleanup.mark(directory, event_id, "" if keep_software else installed_software.prefix_for(directory.path), node)
    return event_id


def mark_leaving(directory: DataDirectory, reason: str, author: str) -> cleanup.LeaveMarker:
    """Like `mark_this_host`, for a host that keeps its data. Raises `StorageFull` if it lacks the space for that."""
    check_note(author, reason)
    if not disk.has_space(directory.path):
        raise disk.full(directory.path, "the node needs some to become a cluster of one")
    return cleanup.mark_leaving(directory, str(uuid.uuid4()), author, reason)


def start_teardown(work: Callable[[], None]) -> None:
    """Run `work` on a non-daemon thread, so that the process waits for it before exiting.

    Raises:
        Unavailable: No thread can be started.
    """
    try:
        threading.Thread(target=work, name="raftcluster-wipe", daemon=False).start()
    except RuntimeError as error:
        text = f"the teardown cannot start: {error}"
        raise Unavailable(text, subject="thread", remedy="allow this process more threads") from error


def finish(path: str | os.PathLike[str], *, system_log: SystemLog | None = None, nft: Nft | None = None) -> None:
    """Complete the teardown of a node whose directory is marked as destroyed.

    This removes the node's firewall table, its membership mark (see `forming.mark`) and its data. The directory is
    removed too, unless it existed before the node was created. Safe to retry after an interruption or an error. Does
    nothing if the directory is not marked.

    Raises:
        Refusal: The firewall table or a file cannot be removed, and the directory stays marked. If only the firewall
            table is affected, the data is still removed.
    """
    with _locked_marker(Path(path)) as marked:
        if marked:
            _finish_locked(path, marked, system_log, nft)


def cancel_uninstall(path: Path) -> None:
    """If a teardown has begun in `path`, withdraw its request to remove the installed software."""
    with _locked_marker(path) as marked, refusals(path):
        if marked and marked.software:
            replace_file(path / cleanup.MARKER, replace(marked, software="").pack())


@contextmanager
def _locked_marker(path: Path) -> Iterator[cleanup.TeardownMarker | None]:
    """Yield the directory's teardown marker, if any, while no other process works on the teardown."""
    with locked_for_teardown(path):
        yield cleanup.find_marker(path)


@contextmanager
def locked_for_teardown(path: Path) -> Iterator[None]:
    """Act as the directory's owner, while no other process or thread works on its teardown."""
    with as_owner(), ExitStack() as locked:
        # The node and any number of commands may get here together. The file LOCK is among those to be removed, so
        # they take turns by locking the directory itself.
        with refusals(path), suppress(FileNotFoundError):
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            locked.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield


def remove_firewall(node: Mapping[str, Any], recorder: Recorder, nft: Nft | None) -> Refusal | None:
    """Delete the node's firewall table, if it has one, and record the outcome. Return the error if that fails."""
    if node.get("firewall"):
        try:
            table, restored = (nft or Nft()).remove_table(node["node_id"], node["listen"][1], node.get("before", {}))
        except Refusal as error:
            recorder.note("firewall-failed", table=table_name(node["node_id"]), reason=str(error))
            return error
        recorder.note("firewall-removed", table=table, restored=restored)
    return None


def _finish_locked(
    path: str | os.PathLike[str], marked: cleanup.TeardownMarker, system_log: SystemLog | None, nft: Nft | None
) -> None:
    if marked.software and cleanup.is_wiped(path):
        return
    node = dict(marked.node)
    root = Path(path)
    kept = Archive(archive(root))
    recorder = Recorder(EventLog(kept.events(node["cluster_id"])), node, system_log)
    try:
        with refusals(root):
            kept.copy_events(node["cluster_id"], root)
            kept.note_teardown()
        firewall_error = remove_firewall(node, recorder, nft)
        Mark.of_node(root, node).remove()
        cleanup.wipe(
            root,
            lambda step: recorder.note("teardown-step", event_id=marked.event_id, step=step),
            lambda: recorder.note("teardown-finished", event_id=marked.event_id),
            stay_marked=firewall_error is not None,
        )
        if firewall_error is not None:
            raise firewall_error
        if marked.software:
            log.warning("the program in %s is removed by the unit, or by supervise there, as root", marked.software)
    except PermissionError as error:
        raise MissingPrivilege(
            f"the node cannot be deleted: {error.strerror}", subject=str(path), remedy=f"run as the owner of {path}"
        ) from error
    except OSError as error:
        remedy = f"fix that for {error.filename or path}, then run {this_host_command(path)}"
        raise Refusal(
            f"the node cannot be deleted: {error.strerror or error}", subject=str(path), remedy=remedy
        ) from error
    finally:
        recorder.close()


def bury(
    path: str | os.PathLike[str], tombstone: bytes, *, outlet: SystemLog | None = None, nft: Nft | None = None
) -> str:
    """Remove a stopped node that missed the destruction of its cluster.

    Its data and its firewall table are removed. So is its data directory, unless that existed before the node was
    created. If the caller is root and `push` installed the software for this node, the software is removed as well,
    unless the cluster was destroyed with `keep_software`. If it was destroyed with `keep_data`, nothing is removed, and
    the node becomes a cluster of one when it starts.

    Args:
        path: The data directory of the node.
        tombstone: The content of a tombstone file, which proves the destruction. The cluster's other hosts keep one
            next to their former data directories.
        outlet: The system log that receives the events, as for `Node.open`.
        nft: A replacement for the nftables interface, for tests.

    Returns:
        The id of the event that records the destruction.

    Raises:
        Rejected: The tombstone is invalid, or belongs to another cluster.
        StorageRefusal: The directory is in use by a process, or is not a data directory.
        Refusal: The firewall table or a file cannot be removed, or the disk failed. Fix that, and call again.
    """
    with as_owner():
        marked = cleanup.find_marker(path)
    if marked:
        event_id = marked.event_id
    else:
        with as_owner(), DataDirectory.open(path) as directory:
            node = directory.read_node()
            with closing(Recorder(EventLog(directory.events), node, outlet)) as recorder:
                keystore = Keystore(directory, node["cluster_id"], node["node_id"])
                prefix = installed_software.prefix_for(path)
                destruction_recorder = DestructionRecorder(
                    directory, keystore, node["node_id"], recorder, recorder.system_log.sync, prefix
                )
                try:
                    statement = destruction_recorder.accept(tombstone, "a file")
                    event_id = statement.event_id
                    destruction_recorder.mark(statement)
                except OSError as error:
                    raise Refusal(
                        f"the destruction cannot be recorded: {error.strerror or error}",
                        subject=str(path),
                        remedy=f"repair the disk of {path}, then try again",
                    ) from error
    finish_stopped(path, system_log=outlet, nft=nft)
    return event_id


def finish_stopped(
    path: str | os.PathLike[str], *, system_log: SystemLog | None = None, nft: Nft | None = None
) -> None:
    """Like `finish`, but if run as root, also remove the software, as the supervisor of a running node would."""
    finish(path, system_log=system_log, nft=nft)
    # No supervisor will remove the software. Do not trust the marker's prefix: the node's user could have changed it.
    if (
        os.geteuid() == 0
        and read_state(path) is HostState.DESTROYING
        and (prefix := installed_software.prefix_for(path))
    ):
        installed_software.remove(prefix)


def _size(path: Path) -> int | None:
    """Return the total size of the files that removing `path` would delete, or None if some cannot be read.

    Symlink targets are not deleted, so they are not counted.
    """
    size = 0
    for each in tree_without_links(path):
        try:
            if is_file(each):
                size += each.stat().st_size
            elif is_dir(each):
                os.scandir(each).close()  # A folder that only root can list must not look empty.
        except FileNotFoundError:  # A running node deletes files at any time.
            continue
        except PermissionError:
            return None
    return size
