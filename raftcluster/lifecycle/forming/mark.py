"""The mark: a file outside a data directory, recording that the directory has held a member of a cluster.

An empty directory alone does not show whether its host is new, was wiped, or started without its volume. An empty host
also writes a mark when it hears from an observer that has the cluster's data, since that observer may stop.

A host without a roster counts as a member only while its cluster has other members. While it is alone, its mark only
names the volume of its data, if that is not the mark's own volume. So emptying its directory starts it afresh.
"""

import hashlib
import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Literal

from raftcluster.errors import RaftclusterError, StorageRefusal
from raftcluster.extension import Extension, NodeContext
from raftcluster.internal.concurrency.background import UNTIL_WOKEN, BackgroundTask
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.directory_owner import as_caller
from raftcluster.internal.system.volumes import mount_points
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory, read_object, refusals, replace_file, sync_directory

log = get_logger("raftcluster.forming")

_FOLDER: Final = "marks"
"""Field of node.json that names the mark's folder, so that the teardown can find the mark."""

type Mode = Literal["roster", "standalone", "manual"]
"""What gives an empty directory its node: the service by either of these settings, or the operator."""


class Mark:
    """The marker file of the data directory `path`.

    The file is in `folder`, or next to the data directory if `folder` is None.
    """

    def __init__(
        self, path: str | os.PathLike[str], folder: str | os.PathLike[str] | None, mode: Mode = "roster"
    ) -> None:
        self.mode = mode
        self._directory = Path(os.path.abspath(path))
        self._folder = None if folder is None else os.path.abspath(folder)
        if self._folder is None:
            self.file = Path(f"{self._directory}.member")
        else:
            digest = hashlib.sha256(os.fsencode(self._directory)).hexdigest()[:12]
            self.file = Path(self._folder, f"{self._directory.name}-{digest}.member")
        self.failure = ""
        """Why the last write failed, including the remedy, or "" if it did not fail."""
        # Content that `note_observer` failed to write. It stays in effect for the life of this process.
        self._unwritten: dict[str, Any] | None = None

    @classmethod
    def of_node(cls, path: str | os.PathLike[str], node: Mapping[str, Any]) -> Mark:
        """Return the mark of the node whose node.json has the content `node`."""
        folder = node.get(_FOLDER)
        return cls(path, folder if isinstance(folder, str) else None)

    def node_fields(self) -> dict[str, Any]:
        """Return the fields of node.json that `of_node` uses to find this mark."""
        return {_FOLDER: self._folder}

    def write(self) -> None:
        """Write the mark for a node that is about to start.

        If the mark cannot be written, this sets `failure` instead of raising, so that the node can still run.
        """
        try:
            with DataDirectory.open(self._directory) as directory:
                node = directory.read_node()
                if node.get(_FOLDER) != self._folder:
                    directory.update_node(**self.node_fields())
                keystore = Keystore(directory, node["cluster_id"], node["node_id"])
                is_alone = self.mode != "roster" and not keystore.trust().peers
        except RaftclusterError:  # Opening the node reports what is wrong with its directory.
            return
        self.update("" if is_alone else node["cluster"])

    def update(self, cluster: str) -> None:
        """Record that the host is a member of `cluster`, or with "" that it is alone. May set `failure`."""
        content = {"cluster": cluster, "directory": str(self._directory), "volume": _volume_of(self._directory)}
        content |= {} if self.mode == "roster" else {"mode": self.mode}
        is_current = self._read() == content
        if cluster and not is_current:
            self._store(content)
            return
        self.failure = ""
        if is_current:
            return
        with suppress(RaftclusterError, OSError):  # A host that is alone cannot make a second cluster.
            if content["volume"] == _volume_of(self.file.parent):
                self.remove()
            else:
                self._replace(content)

    def note_roster(self) -> None:
        """Write a mark without a cluster name, unless there is a mark already.

        Such a mark does not keep the host from founding or joining. It only tells `status` that this host has a roster,
        so that `status` advises starting the node.
        """
        if self._read() is None:
            with suppress(RaftclusterError):  # `write` reports the error once there is a member to protect.
                self._replace({"cluster": "", "directory": str(self._directory)})

    def note_observer(self, cluster: str, observer: str) -> None:
        """Record in the mark that `observer` has answered as a member of `cluster`.

        Does nothing if the mark already keeps this host from founding that cluster.
        """
        if not self.reason_not_to_found(cluster):
            content = {"cluster": cluster, "directory": str(self._directory), "observer": observer}
            self._store(content)
            self._unwritten = content if self.failure else None

    def _store(self, content: Mapping[str, Any]) -> None:
        try:
            self._replace(content)
        except RaftclusterError as error:
            if self.mode == "manual":  # Such a service never founds a cluster.
                return
            failure = (
                f"the mark {self.file} cannot be written, so this host could found a second cluster if it starts "
                f"without its data: {error.message} (choose a folder that the node's user may write to with --marks or "
                "RAFTCLUSTER_MARKS, and restart the node)"
            )
            if failure != self.failure:
                log.warning("%s", failure)
            self.failure = failure
        else:
            self.failure = ""

    def _replace(self, content: Mapping[str, Any]) -> None:
        with refusals(self.file):
            self.file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(self.file, json.dumps(content).encode())
            sync_directory(self.file.parent)

    def remove(self) -> None:
        """Delete the mark if there is one. Raises `OSError`."""
        with as_caller():  # Whichever folder node.json names, only this directory's mark has this name.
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

    def check_may_start_alone(self) -> None:
        """Raise `StorageRefusal` if the directory, which is empty, must not get a new cluster of one."""
        cluster = self.cluster()
        if volume := self.unmounted_volume():
            text = "the volume of this host's data is not mounted"
            remedy = f"mount {volume}, or delete {self.file} to start alone without that data"
        elif cluster or self._read() == {}:
            text = f"this host was a member of cluster {cluster or '(unknown)'}, but its data directory is empty"
            remedy = f"bring its data back, or delete {self.file} to start alone without it"
        else:
            return
        raise StorageRefusal(text, subject=str(self._directory), remedy=remedy)

    def stored_mode(self) -> str:
        """Return the `Mode` of the service that has written the mark."""
        return str((self._read() or {}).get("mode", "roster"))

    def unmounted_volume(self) -> str:
        """If the volume that held the member's data is not mounted, return its mount point. Otherwise return ""."""
        volume = str((self._read() or {}).get("volume") or "")
        mounted = mount_points()
        return volume if mounted and volume not in mounted else ""

    def reason_not_to_join(self) -> str:
        """Return the reason not to join if the volume that held this host's data is not mounted, or else ""."""
        volume = self.unmounted_volume()
        if not volume:
            return ""
        return (
            f"its data was on a volume at {volume}, which is not mounted "
            f"(mount it; to continue without that data, delete {self.file} there)"
        )

    def _read(self) -> dict[str, Any] | None:
        """Return the mark's content, or None if there is no mark. An unreadable mark still counts, and yields `{}`."""
        try:
            return read_object(self.file)
        except RaftclusterError:
            return {} if os.path.lexists(self.file) else None


def _volume_of(folder: Path) -> str:
    """Return the mount point of the file system that contains `folder`, or "" if it is unknown."""
    real = folder.resolve()
    mounted = mount_points()
    return next((str(each) for each in (real, *real.parents) if str(each) in mounted), "")


class MarkKeeper(Extension):
    """Raises the `mark` alarm on a member whose mark could not be written, and so could found a second cluster.

    A host gains and loses its partners while its node runs, so without a roster the mark also follows the members.
    """

    name = "raftcluster-mark"

    def __init__(self, mark: Mark) -> None:
        self._mark = mark
        self._task = BackgroundTask("mark", self._update)

    def open(self, context: NodeContext) -> None:
        self._node = context.node
        context.host.on_apply("cluster", lambda index: self._task.wake())

    def start(self) -> None:
        if self._mark.mode != "roster":
            self._task.start()

    def close(self) -> None:
        self._task.close()

    def alarms(self) -> Mapping[str, str]:
        return {"mark": failure} if (failure := self._mark.failure) else {}

    def _update(self) -> float:
        with suppress(RaftclusterError):  # The node has stopped, or it has joined and has no data yet.
            if members := [each.node_id for each in self._node.members.list()]:
                self._mark.update("" if members == [self._node.id] else self._node.facts["cluster"])
        return UNTIL_WOKEN
