"""Finds the names of the clusters that a host belongs to, or has belonged to."""

from __future__ import annotations

import math
from pathlib import Path

from raftcluster.lifecycle.bootstrap import existing_node
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.storage.directory import archive


def known_clusters(path: Path, marks: str | None) -> list[str]:
    """Return the names of the clusters that the data directory `path` belongs to, or has belonged to.

    If it has a node, the list contains only that node's cluster. Otherwise, it contains the clusters named in the
    directory's mark and tombstones. `marks` is the folder that contains the mark. Raises `StorageFailed` if the file
    that describes the node is damaged.
    """
    if node := existing_node(path):
        return [node["cluster"]]
    destroyed = [statement.cluster for statement in Archive(archive(path)).statements(math.inf)]
    return [*filter(None, [Mark(path, marks).cluster()]), *destroyed]
