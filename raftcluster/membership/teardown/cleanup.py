"""Teardown of a node whose cluster was destroyed. Nothing is removed until the proof of destruction is durable.

1. Record: Durably write the tombstone to the archive, which is normally outside the data directory. Write the
   `cluster-destroyed` event to the node's event log and the system log, and copy the event log to the archive.
2. Mark: Write a marker to the data directory. It contains everything that the remaining steps need.
3. Stop: Stop the node.
4. Remove: Delete the firewall rules, the keys and certificates, the genesis, the tables, the log, and then the node's
   other entries except the archive. An operator's files stay. The marker is deleted last.
5. Restore: Remove the directory and its parents, unless they existed before the node.

If software that `push` installed for this node is to be removed as well, the marker is kept and step 5 is skipped. The
systemd unit or `supervise`, which run as root, then remove the software, user, unit, directory and marker using a
script left by `push`.

Steps 1 and 2 are in `destruction_recorder`. After a crash, the next start or `finish` resumes the teardown: each step
checks what it still has to do.

`destroy --this-host` tears down one node by the same steps, but without a tombstone (see `lifecycle.host_teardown`).
A node that keeps its data writes a `LeaveMarker` in step 2, and `lifecycle.leaving` replaces steps 4 and 5.
"""

import json
import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from raftcluster.internal import failpoints
from raftcluster.internal.system.file_status import exists, is_dir, is_symlink
from raftcluster.storage.directory import (
    EXTENSION_FOLDERS,
    LEAVE,
    TEARDOWN_MARKER,
    DataDirectory,
    check_before,
    check_node,
    damaged,
    node_names,
    read_object,
    sync_directory,
)
from raftcluster.storage.host_state import HostState, read_state

MARKER: Final = TEARDOWN_MARKER
_REMOVED_FIRST: Final = ("certificates", "genesis", "join.json", "node.json", "tables", "log", "local")
"""The entries that are removed first, in this order, so that the credentials go before anything else."""


@dataclass(frozen=True, slots=True)
class TeardownMarker:
    """The content of the `DESTROYED` marker file: everything needed to finish the teardown after a crash."""

    event_id: str
    node: Mapping[str, Any]
    """The content of node.json."""
    before: Mapping[str, Any]
    """Whether the directory existed before the node, and which parents were created (`DataDirectory.read_before`)."""
    software: str = ""
    """Installation prefix of software to remove as well, or "" if there is none."""

    def pack(self) -> bytes:
        """Return the content of the file. The script `uninstall` depends on its formatting."""
        return json.dumps(asdict(self), indent=2, sort_keys=True).encode()


def mark(directory: DataDirectory, event_id: str, software: str = "", node: Mapping[str, Any] | None = None) -> None:
    """Write the teardown marker to the data directory. It stores `node` if given, or else the content of node.json."""
    before = directory.read_before()
    directory.write(MARKER, TeardownMarker(event_id, dict(node or directory.read_node()), before, software).pack())


def find_marker(path: str | os.PathLike[str]) -> TeardownMarker | None:
    """Return the teardown marker, or None if there is none. Raises `StorageFailed` if it is damaged."""
    file = Path(path) / MARKER
    content = read_object(file) if read_state(path) is HostState.DESTROYING else None
    if content is None:
        return None
    content = {"software": "", **content}
    kinds = {"event_id": str, "node": dict, "before": dict, "software": str}
    if set(content) != set(kinds) or not all(isinstance(content[name], kind) for name, kind in kinds.items()):
        raise damaged(file, "its fields are missing or invalid")
    check_node(content["node"], file)
    check_before(content["before"], file)
    return TeardownMarker(**content)


@dataclass(frozen=True, slots=True)
class LeaveMarker:
    """The content of the file `LEAVE`: the decision that the node leaves the cluster `cluster_id` with its data."""

    event_id: str
    cluster_id: str
    author: str
    reason: str


def mark_leaving(directory: DataDirectory, event_id: str, author: str, reason: str) -> LeaveMarker:
    """Write the marker that makes the node a cluster of one before it runs again, and return it."""
    marker = LeaveMarker(event_id, directory.read_node()["cluster_id"], author, reason)
    directory.write(LEAVE, json.dumps(asdict(marker), indent=2, sort_keys=True).encode())
    return marker


def find_leave_marker(path: Path) -> LeaveMarker | None:
    """Return the directory's `LeaveMarker`, or None if there is none. Raises `StorageFailed` if it is damaged."""
    content = read_object(path / LEAVE)
    if content is None:
        return None
    if set(content) != set(LeaveMarker.__match_args__) or not all(isinstance(each, str) for each in content.values()):
        raise damaged(path / LEAVE, "its fields are missing or invalid")
    return LeaveMarker(**content)


def is_wiped(path: str | os.PathLike[str]) -> bool:
    """Return True if the data directory holds nothing of the node but the teardown marker and the tombstone archive."""
    return not node_names(Path(path))


def wipe(
    path: str | os.PathLike[str],
    on_removed: Callable[[str], None] = lambda step: None,
    on_finished: Callable[[], None] = lambda: None,
    *,
    stay_marked: bool = False,
) -> None:
    """Perform teardown steps 4 and 5, except for the firewall rules, in a marked directory that no process is using.

    `on_finished` is called once the node's data is gone, before the marker is removed. The marker is removed last, so
    that a crash leaves the directory marked. The marker and the directory are kept if the marker names software to
    remove. They are also kept with `stay_marked`, in which case `on_finished` is not called. Idempotent. Raises
    `OSError`.
    """
    root = Path(path)
    if (marker := find_marker(root)) is None:
        return
    other_names = node_names(root).difference(_REMOVED_FIRST, [EXTENSION_FOLDERS])
    for name in (*_REMOVED_FIRST, *sorted(other_names), EXTENSION_FOLDERS):  # A resumed teardown needs that file.
        failpoints.reach("destroy.wipe")
        target = root / name
        if not is_symlink(target) and is_dir(target):
            shutil.rmtree(target)
        elif is_symlink(target) or exists(target):
            target.unlink()
        else:
            continue
        sync_directory(root)
        on_removed(f"{target} removed")
    if stay_marked:
        return
    on_finished()
    if marker.software:
        return  # The marker stays for the script that removes the software as root.
    failpoints.reach("destroy.wipe.marker")
    (root / MARKER).unlink()
    sync_directory(root)
    failpoints.reach("destroy.wipe.directory")
    _restore(root, marker.before)
    failpoints.reach("destroy.wipe.after")


def _restore(root: Path, before: Mapping[str, Any]) -> None:
    """Remove the directory and any parents created for it, unless it existed before the node.

    Stops at the first folder that cannot be removed, for example because it is not empty.
    """
    if before.get("existed"):
        return
    for folder in [root, *map(Path, before.get("made", []))]:
        try:
            folder.rmdir()
        except OSError:  # It is in use, holds the archive, or belongs to another user.
            return
        sync_directory(folder.parent)
