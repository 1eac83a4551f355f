"""Replaces the member in a data directory with a new one, which has joined in a staging folder inside it.

`decide` writes `rejoin.json`, and no node starts while that file exists. `finish` moves the old member's data to
`former/OLD-ID`, puts the new member's in its place, and removes the file. It can be repeated after a crash.

After a join with `keep_data`, a backup stands in for the old data, which is deleted.
"""

import json
import os
import shutil
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import StorageRefusal
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.internal import failpoints
from raftcluster.internal.system.directory_owner import RAN_AS_ROOT, hand_over
from raftcluster.internal.system.file_status import exists, is_socket, is_symlink
from raftcluster.internal.system.volumes import mount_points
from raftcluster.storage.directory import (
    BEFORE,
    EVENTS,
    EXTENSION_FOLDERS,
    MERGE,
    VERSION,
    DataDirectory,
    check_node,
    node_names,
    read_object,
    sync_directory,
)
from raftcluster.storage.former_records import FORMER
from raftcluster.storage.host_state import KEEPS_DATA, REJOIN

SAVED: Final = "saved"
"""Folder in the staging folder for what a join with `keep_data` saves: the file `BACKUP`, and the folder `MERGE`."""
BACKUP: Final = "backup"

_HOST_ENTRIES: Final = frozenset(
    ["VERSION", "LOCK", BEFORE, EXTENSION_FOLDERS, FORMER, MERGE, RAN_AS_ROOT, REJOIN, "local", "web"]
)
"""Entries of the data directory that stay in place, because they belong to the host and not to the member.

The event log, the archive, the extensions' folders, the sockets of a service and an operator's files also stay.
"""


def old_node(directory: DataDirectory, decision: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the node.json of the member being replaced. Once there is one, it is read from `decision`."""
    if decision is None:
        return directory.read_node()
    check_node(decision.get("node"), directory.path / REJOIN)
    return dict(decision["node"])


def check_exchangeable(directory: DataDirectory, old: Mapping[str, Any], staying: Collection[str]) -> None:
    """Raise an error now for any problem that would block `finish`.

    By then the cluster has already admitted the new member, so it would be too late to refuse.
    """
    if old.get("firewall"):
        Nft().ruleset()
    mounted = mount_points()  # On an overlay, `os.path.ismount` may take any file for a mount point.
    for entry in _member_data(directory.path, staying):
        if str(entry.parent.resolve() / entry.name) in mounted or (is_symlink(entry) and os.path.isdir(entry)):
            raise StorageRefusal(
                f"{entry.name} is a mount point or a link, and cannot be set aside",
                subject=str(entry),
                remedy=f"put an empty folder in place of {entry}, and move that back to its disk afterwards",
            )


def remove_firewall(old: Mapping[str, Any]) -> None:
    """Delete the firewall table of the stopped member `old`. If that node runs again, it recreates the table.

    The table would drop the packets of the new cluster's members, beginning with their trial of this host's address.
    """
    if old.get("firewall"):
        Nft().remove_table(old["node_id"], old["listen"][1], old["before"])


def decide(directory: DataDirectory, old: Mapping[str, Any], *, keeps_data: bool = False) -> None:
    """Commit to replacing the member `old` with the one in the staging folder."""
    directory.write(REJOIN, json.dumps({"node": old, KEEPS_DATA: keeps_data}).encode())


def finish(directory: DataDirectory, staying: Collection[str]) -> None:
    """Set the old data aside and move the new data into its place. `staying` lists the extensions' folders."""
    root = directory.path
    decision = read_object(root / REJOIN) or {}
    old = old_node(directory, decision)
    stage = staging_folder(directory, old)
    aside = root / FORMER / old["node_id"]
    if not decision.get("aside"):
        remove_firewall(old)
        directory.write(f"{aside.relative_to(root)}/VERSION", f"{VERSION}\n".encode())
        hand_over(root)  # An application that runs as root has created these files as root.
        _move([each for each in _member_data(root, staying) if each != stage], aside)
        directory.write(REJOIN, json.dumps({**decision, "aside": True}).encode())
    if exists(stage / "new"):
        _move(_member_data(stage / "new", staying), root)
    if decision.get(KEEPS_DATA):
        _keep_saved(directory, old, stage / SAVED)
        if exists(aside):
            shutil.rmtree(aside)
    if exists(stage):
        shutil.rmtree(stage)
    directory.remove(REJOIN)


def backup_name(old: Mapping[str, Any]) -> str:
    """Return where the backup of the replaced member's cluster is kept, relative to the data directory."""
    return f"{FORMER}/{old['cluster_id']}.backup"


def backups(path: Path) -> list[Path]:
    """Return the backups of all former clusters in the data directory `path`. See `backup_name`."""
    return sorted(path.glob(f"{FORMER}/*.backup"))


def _keep_saved(directory: DataDirectory, old: Mapping[str, Any], saved: Path) -> None:
    if exists(saved / BACKUP):
        _rename(saved / BACKUP, directory.path / backup_name(old))
    if any(saved.glob(f"{MERGE}/*")):
        directory.make_folder(directory.path / MERGE)
        _rename(saved / MERGE, directory.path / MERGE / old["cluster_id"])


def staging_folder(directory: DataDirectory, old: Mapping[str, Any]) -> Path:
    """Return the staging folder.

    It is named after the cluster, so that an attempt from before a `recover` is not continued.
    """
    return directory.path / f"rejoin-{old['cluster_id']}"


def _member_data(folder: Path, staying: Collection[str]) -> list[Path]:
    """Return the entries in `folder` that belong to the member. `staying` lists the extensions' folders."""
    names = node_names(folder).difference(_HOST_ENTRIES, staying)
    entries = (folder / name for name in names if not name.startswith(EVENTS))
    return sorted(each for each in entries if not is_socket(each))


def _move(entries: Sequence[Path], folder: Path) -> None:
    for entry in entries:
        _rename(entry, folder / entry.name)


def _rename(entry: Path, target: Path) -> None:
    entry.rename(target)
    sync_directory(target.parent)
    sync_directory(entry.parent)
    failpoints.reach("rejoin.move")
