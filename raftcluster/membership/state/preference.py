"""Stores which members the operator prefers as the leader. `raftcluster.consensus.placement` acts on it."""

from typing import Final, NamedTuple

from raftcluster.codec import Value, pack, unpack
from raftcluster.machine import ReadTables
from raftcluster.membership.state.records import rejected
from raftcluster.membership.state.tables import FACTS, Commands, WritableClusterTables, of_kind

FEATURE: Final = "raftcluster.preferred-leaders"
PREFERRED: Final = b"preferred"
"""Key in `facts` that stores the fields of a `Preference`."""


class Preference(NamedTuple):
    """The members that are preferred as leader."""

    node_ids: list[str]
    """Ids of the preferred members. A removed member stays in the list, where it has no effect."""
    named_at: int
    """Cluster time at which the operator set the preference, in milliseconds."""


def read_preference(tables: ReadTables) -> Preference:
    """Return the stored preference, or an empty one."""
    row = tables.get(FACTS, PREFERRED)
    return Preference([], 0) if row is None else Preference(*unpack(row))


def is_preference(row: bytes) -> bool:
    """Return True if a stored row has the fields of a `Preference`."""
    match unpack(row):
        case [list(node_ids), int()]:
            return all(isinstance(node_id, str) for node_id in node_ids)
    return False


def _prefer(tables: WritableClusterTables, time: int, node_ids: list[Value]) -> Value:
    """Replace the preferred leaders with `node_ids`, and return their names."""
    if not all(of_kind(node_id, str) for node_id in node_ids):
        raise rejected("malformed", "malformed arguments of prefer", subject="prefer")
    distinct = sorted(set(node_ids))
    names = sorted(tables.check_member(node_id).name for node_id in distinct)
    tables.put(FACTS, PREFERRED, pack([distinct, time]))
    return names


COMMANDS: Commands = {"prefer": (_prefer, (list,))}
