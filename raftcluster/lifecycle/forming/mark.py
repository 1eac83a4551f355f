"""The mark: a file outside a data directory, which says that the directory has had a member of a cluster.

An empty directory alone does not show whether its host is new, was emptied, or has started without its volume.
An empty host that hears from an observer with the cluster's data writes a mark too, since the observer may stop.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.volumes import mount_points
from raftcluster.storage.directory import DataDirectory, read_object, refusals, replace_file, sync_directory

log = logging.getLogger("raftcluster.forming")

_FOLDER: Final = "marks"
"""This field of node.json names the folder of the mark, so that a destruction finds it."""


class Mark:
    """The mark of the data directory `path`. It lies in `folder`, or beside the directory if that is None."""

    def __init__(self, path: str | os.PathLike[str], folder: str | os.PathLike[str] | None) -> None:
        self._directory = Path(os.path.abspath(path))
        self._folder = None if folder is None else os.path.abspath(folder)
        if self._folder is None:
            self.file = Path(f"{self._directory}.member")
        else:
            digest = hashlib.sha256(os.fsencode(self._directory)).hexdigest()[:12]
            self.file = Path(self._folder, f"{self._directory.name}-{digest}.member")
        self.failure = ""
        """Why the last `write` has failed, with the remedy; it is empty if it has not."""
        self._unwritten: dict[str, Any] | None = None
        """The content that `note_observer` could not write. It counts for as long as this process runs."""

    @classmethod
    def of_node(cls, path: str | os.PathLike[str], node: Mapping[str, Any]) -> Mark:
        """Return the mark of the node whose node.json has the content `node`."""
        folder = node.get(_FOLDER)
        return cls(path, folder if isinstance(folder, str) else None)

    def write(self) -> None:
        """Mark the directory of a node that does not run yet. After a `failure` the node may run all the same."""
        self.failure = ""
        try:
            with DataDirectory.open(self._directory) as directory:
                node = directory.read_node()
                if node.get(_FOLDER) != self._folder:
                    directory.update_node(**{_FOLDER: self._folder})
        except RaftclusterError:  # Opening the node reports what is wrong with its directory.
            return
        content = {"cluster": node["cluster"], "directory": str(self._directory), "volume": self._volume()}
        if self._read() != content:
            self._store(content)

    def note_roster(self) -> None:
        """Mark the empty directory with no cluster, which hinders nothing, but shows `status` that a start helps."""
        if self._read() is None:
            with suppress(RaftclusterError):  # `write` reports that, once there is a member to protect.
                self._replace({"cluster": "", "directory": str(self._directory)})

    def note_observer(self, cluster: str, observer: str) -> None:
        """Mark the empty directory, because this observer has answered as a member of the cluster."""
        if not self.reason_not_to_found(cluster):
            content = {"cluster": cluster, "directory": str(self._directory), "observer": observer}
            self._store(content)
            self._unwritten = content if self.failure else None

    def _store(self, content: Mapping[str, Any]) -> None:
        self.failure = ""
        try:
            self._replace(content)
        except RaftclusterError as error:
            self.failure = (
                f"the mark {self.file} cannot be written, so this host could found a second cluster if it starts "
                f"without its data: {error.message} (name a folder that the node's user may write to with --marks or "
                "RAFTCLUSTER_MARKS, and restart the node)"
            )
            log.warning("%s", self.failure)

    def _replace(self, content: Mapping[str, Any]) -> None:
        with refusals(self.file):
            self.file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self.file, json.dumps(content).encode())
            sync_directory(self.file.parent)

    def remove(self) -> None:
        """Delete the mark if there is one. Raises `OSError`."""
        if os.path.lexists(self.file):
            self.file.unlink(missing_ok=True)

    def cluster(self) -> str:
        """Return the name of the cluster in the mark, or "" if there is none."""
        return str((self._read() or {}).get("cluster", ""))

    def reason_not_to_found(self, cluster: str) -> str:
        """Return why this host must not take part in founding a cluster of this name, or "" if it may."""
        content = self._unwritten or self._read()
        if content is None or content.get("cluster", cluster) != cluster:
            return ""
        if observer := content.get("observer"):
            forget = "restart the service" if self._unwritten else f"delete {self.file}"
            return (
                f"it has heard that the observer {observer} has the data of cluster {cluster} (run raftcluster recover "
                f"on {observer}, and start it; to found an empty cluster, {forget} there)"
            )
        return (
            f"it was a member of cluster {cluster}, and {self._directory} is empty (bring its data back, start a "
            f"member, or restore a backup on one host; to found an empty cluster, delete {self.file} there)"
        )

    def unmounted_volume(self) -> str:
        """Return the mount point of the volume that had the member's data if it is not mounted, and otherwise ""."""
        volume = str((self._read() or {}).get("volume") or "")
        mounted = mount_points()
        return volume if mounted and volume not in mounted else ""

    def reason_not_to_join(self) -> str:
        """Return why this host must not replace its former member, or "" if it may."""
        volume = self.unmounted_volume()
        if not volume:
            return ""
        return (
            f"its data was on a volume at {volume}, which is not mounted "
            f"(mount it; to go on without that data, delete {self.file} there)"
        )

    def _read(self) -> dict[str, Any] | None:
        """Return the content, or None without a mark. A mark that cannot be read still counts, with no content."""
        try:
            return read_object(self.file)
        except RaftclusterError:
            return {} if os.path.lexists(self.file) else None

    def _volume(self) -> str:
        """Return the mount point of the file system that has the directory, or "" if that is unknown."""
        real = self._directory.resolve()
        mounted = mount_points()
        return next((str(each) for each in (real, *real.parents) if str(each) in mounted), "")
