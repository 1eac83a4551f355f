"""The digests of all tables of a store, to compare stores with each other."""

from contextlib import closing

from raftcluster.storage.digest import Range, Ranges, table_digest
from raftcluster.storage.ports import Snapshot


def digest(snapshot: Snapshot) -> dict[str, str]:
    """Return the digest of each table that is not empty, and close the snapshot.

    The digests are equal on all nodes at the same `snapshot.index`. Any thread may call this.
    """
    open_ranges: dict[str, Ranges] = {}
    ended: dict[str, list[Range]] = {}
    with closing(snapshot.chunks) as chunks:
        for table, rows in chunks:
            ranges = open_ranges.setdefault(table, Ranges())
            ended.setdefault(table, []).extend(ranges.add(rows))
    return {table: table_digest([*ended[table], ranges.end()]) for table, ranges in open_ranges.items()}
