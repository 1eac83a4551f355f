"""Leaving a cluster with the data: the node becomes a cluster of one, instead of being deleted.

The node gets here like any node that is torn down, but with another marker (`cleanup.mark_leaving`). Once it has
stopped, `finish` deletes its firewall table and converts it by the steps of a recovery. The marker is removed last, so
after a crash the node's next start, or the same command, finishes the work.

A joiner may leave before the cluster's state has arrived. If it has joined with `keep_data`, it returns to the backup
that the join has made. Its held messages need not be restored, because the join has left their files in place.
"""

__lazy_modules__ = [
    "raftcluster.hosts.firewall.nft",
    "raftcluster.hosts.firewall.reconciler",
    "raftcluster.lifecycle",
    "raftcluster.lifecycle.backup",
    "raftcluster.lifecycle.backup.file",
    "raftcluster.lifecycle.running_node",
]

import shutil
import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from raftcluster.errors import InProgress, RaftclusterError
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.reconciler import FILE as FIREWALL_FILE
from raftcluster.internal import failpoints
from raftcluster.internal.system.directory_owner import as_owner, as_reader
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.system.launcher import Launcher, lock_holder
from raftcluster.lifecycle import destruction, teardown_watch
from raftcluster.lifecycle.backup import recovery, restore
from raftcluster.lifecycle.backup.file import Summary, summarize
from raftcluster.lifecycle.interruptions import RECOVER, RESTORE, check_finished
from raftcluster.lifecycle.last_failure import forget_failure
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.lifecycle.program import Application, choose_extensions
from raftcluster.lifecycle.running_node import ask_running
from raftcluster.membership.joining.node_record import FORMER_BACKUP, LEFT, has_mail
from raftcluster.membership.teardown import cleanup
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import LEAVE, MERGE, DataDirectory, archive, knows_removal


def leave(
    path: Path, application: Application, confirm: str, reason: str, author: str, system_log: SystemLog | None = None
) -> str:
    """Turn the stopped node in `path` into a cluster of one, and return the id of the event.

    A call that was interrupted is finished without checking `confirm`. If the node has already left its cluster and is
    still alone, nothing changes. See `host_teardown.destroy_host` for the errors.
    """
    with destruction.locked_for_teardown(path), DataDirectory.open(path) as directory:
        marker = cleanup.find_leave_marker(path)
        if marker is None:
            node = directory.read_node()
            destruction.check_confirmed(node, confirm)
            check_finished(path)
            chosen = choose_extensions(application.load_mail, has_mail(node), application.extensions)
            machines = MachineSet(application.machines, chosen)
            # Nothing is decided before it is certain that this application can convert the data.
            members = recovery.known_members(directory, machines, application.features)
            if members == {node["node_id"]} and LEFT in node:
                return str(node[LEFT]["event_id"])
            if node["node_id"] not in members:
                _former_backup(directory, node)
            marker = destruction.mark_leaving(directory, reason, author)
        _convert(directory, marker, application, system_log, None)
        return marker.event_id


def finish(path: Path, application: Application, system_log: SystemLog | None = None, nft: Nft | None = None) -> None:
    """If the node in `path` has begun to leave its cluster, complete that. Raises the errors of `recovery.recover`."""
    if not cleanup.is_leaving(path):
        return
    with destruction.locked_for_teardown(path):
        if marker := cleanup.find_leave_marker(path):
            with DataDirectory.open(path) as directory:
                _convert(directory, marker, application, system_log, nft)


@as_owner()
def _convert(
    directory: DataDirectory,
    marker: cleanup.LeaveMarker,
    application: Application,
    system_log: SystemLog | None,
    nft: Nft | None,
) -> None:
    node = directory.read_node()
    if node["cluster_id"] == marker.cluster_id or exists(directory.path / RECOVER):
        with closing(Recorder(EventLog(directory.events), node, system_log)) as recorder:
            # If that fails, the next start replaces the table's rules.
            destruction.remove_firewall(node, recorder, nft)
        (directory.path / FIREWALL_FILE).unlink(missing_ok=True)
        chosen = choose_extensions(application.load_mail, has_mail(node), application.extensions)
        _return_to_backup(directory, node, MachineSet(application.machines, chosen), application.features)
        recovery.continue_alone(directory, marker, application.machines, chosen, application.features, system_log)
    forget_failure(directory.path)
    # The event log stays in the directory, so its copy in the archive would be read twice.
    Archive(archive(directory.path)).events(marker.cluster_id).unlink(missing_ok=True)
    failpoints.reach("leave.marker")
    directory.remove(LEAVE)


def _return_to_backup(
    directory: DataDirectory, node: dict[str, Any], machines: MachineSet, features: Sequence[str] | None
) -> None:
    """If the node's state ends before its own admission, replace that state with the backup from its join, if any."""
    if FORMER_BACKUP not in node or exists(directory.path / RECOVER):
        return
    is_begun = exists(directory.path / RESTORE)
    if not is_begun and node["node_id"] in recovery.known_members(directory, machines, features):
        return
    if backup := _former_backup(directory, node):
        restore.replace_state(directory, backup)
        shutil.rmtree(directory.path / MERGE / backup.cluster_id, ignore_errors=True)  # The backup has the same data.


def _former_backup(directory: DataDirectory, node: dict[str, Any]) -> Summary | None:
    """Verify the backup from the node's join. Return None if there is none, or if the operator has deleted it."""
    if FORMER_BACKUP in node and exists(file := directory.path / node[FORMER_BACKUP]):
        return summarize(file)
    return None


@as_reader()
def read_node(path: Path) -> dict[str, Any]:
    """Return the content of node.json, whether or not the node runs."""
    return DataDirectory.look(path).read_node()


def last_event(path: Path) -> str:
    """Return the id of the event with which the node in `path` has last left a cluster, or ""."""
    return str(read_node(path).get(LEFT, {}).get("event_id", ""))


def plan(path: Path) -> list[str]:
    """Return the steps of `leave`, without changing anything."""
    return destruction.leaving_steps(read_node(path))


@as_reader()
def has_other_members(path: Path) -> bool:
    """Return True if the node in `path` counts itself as one of several members. Leaving then makes two clusters."""
    directory = DataDirectory.look(path)
    node = directory.read_node()
    with suppress(RaftclusterError):  # A node with damaged certificates can leave, too.
        return not knows_removal(path) and bool(Keystore(directory, node["cluster_id"], node["node_id"]).trust().peers)
    return True


@as_reader()
def unfinished_event(path: Path) -> str:
    """Return the id of the event with which the node in `path` has begun to leave its cluster, or ""."""
    marker = cleanup.find_leave_marker(path) if cleanup.is_leaving(path) else None
    return marker.event_id if marker else ""


def wait_until_left(path: Path, event_id: str) -> None:
    """Wait until the node in `path` has left with the event `event_id`, or has stopped with its marker in place.

    Raises:
        InProgress: The node stopped before it wrote the marker, or the members have stopped making progress.
    """
    began = seen = time.monotonic()
    revision = None
    remedy = "run this command again"
    while time.monotonic() - began < teardown_watch.TEARDOWN_SECONDS:
        if last_event(path) == event_id and not cleanup.is_leaving(path):
            return
        if lock_holder(path):
            seen = time.monotonic()
            # Dividing and converting the data take as long as its size demands.
            earlier = revision
            with suppress(RaftclusterError):
                revision = ask_running(path, "teardown.progress").get("revision")
            if revision != earlier or cleanup.is_leaving(path):
                began = seen
        elif time.monotonic() - seen > teardown_watch.ABSENT_SECONDS:
            if cleanup.is_leaving(path):
                return
            remedy = Launcher.find(path).how_to("start")
            break
        threading.Event().wait(teardown_watch.POLL_SECONDS)
    raise InProgress("the decision is committed, but this node has not left yet", subject=str(path), remedy=remedy)
