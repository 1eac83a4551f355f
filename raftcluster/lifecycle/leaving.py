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
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from raftcluster.errors import RaftclusterError
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.reconciler import FILE as FIREWALL_FILE
from raftcluster.internal import failpoints
from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle import destruction
from raftcluster.lifecycle.backup import recovery, restore
from raftcluster.lifecycle.backup.file import Summary, summarize
from raftcluster.lifecycle.last_failure import forget_failure
from raftcluster.lifecycle.program import Application
from raftcluster.membership.joining.node_record import FORMER_BACKUP, LEFT
from raftcluster.membership.teardown import cleanup
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import LEAVE, MERGE, DataDirectory, archive
from raftcluster.storage.host_state import RECOVER, RESTORE, HostState, check_finished, read_state


def decide(path: Path, application: Application, confirm: str, reason: str, author: str) -> None:
    """Commit the stopped node in `path` to leaving its cluster, unless it has already left and is still alone.

    See `host_teardown.destroy_host` for the errors.
    """
    with destruction.locked_for_teardown(path), DataDirectory.open(path) as directory:
        if read_state(path) is HostState.LEAVING:  # Another command has just decided.
            return
        node = directory.read_node()
        destruction.check_confirmed(node, confirm)
        check_finished(path)
        # Nothing is decided before it is certain that this application can convert the data.
        members = recovery.known_members(directory, application)
        if node["node_id"] not in members:
            _former_backup(directory, node)
        if members != {node["node_id"]} or LEFT not in node:
            destruction.mark_leaving(directory, reason, author)


def finish(path: Path, application: Application, system_log: SystemLog | None, nft: Nft | None) -> None:
    """Turn the node in `path`, which has begun to leave, into a cluster of one. Raises the errors of `recover`."""
    with destruction.locked_for_teardown(path):
        if (marker := cleanup.find_leave_marker(path)) is None:  # Another process has finished meanwhile.
            return
        with DataDirectory.open(path) as directory:
            node = directory.read_node()
            if node["cluster_id"] == marker.cluster_id or exists(path / RECOVER):
                with closing(Recorder(EventLog(directory.events), node, system_log)) as recorder:
                    # If that fails, the next start replaces the table's rules.
                    destruction.remove_firewall(node, recorder, nft)
                (path / FIREWALL_FILE).unlink(missing_ok=True)
                _return_to_backup(directory, node, application)
                recovery.continue_alone(directory, marker, application, system_log)
            forget_failure(path)
            # The event log stays in the directory, so its copy in the archive would be read twice.
            Archive(archive(path)).events(marker.cluster_id).unlink(missing_ok=True)
            failpoints.reach("leave.marker")
            directory.remove(LEAVE)


def _return_to_backup(directory: DataDirectory, node: dict[str, Any], application: Application) -> None:
    """If the node's state ends before its own admission, replace that state with the backup from its join, if any."""
    if FORMER_BACKUP not in node or exists(directory.path / RECOVER):
        return
    if not exists(directory.path / RESTORE) and node["node_id"] in recovery.known_members(directory, application):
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


@as_reader()
def has_other_members(path: Path) -> bool:
    """Return True if the node in `path` counts itself as one of several members. Leaving then makes two clusters."""
    directory = DataDirectory.look(path)
    node = directory.read_node()
    if read_state(path) is HostState.REMOVED:
        return False
    with suppress(RaftclusterError):  # A node with damaged certificates can leave, too.
        return bool(Keystore(directory, node["cluster_id"], node["node_id"]).trust().peers)
    return True
