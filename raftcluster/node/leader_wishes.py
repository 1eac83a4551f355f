"""Reads the operator's leader preferences from the cluster's tables, for `raftcluster.consensus.placement`."""

from typing import Final

from raftcluster.consensus.placement import Wishes
from raftcluster.machine import ReadTables
from raftcluster.membership.state import audit_trail
from raftcluster.membership.state.preference import read_preference

HOLD_SECONDS: Final = 15 * 60.0
"""How long leadership stays put after a manual transfer, even if another member is closer or preferred."""


def read_wishes(tables: ReadTables, time: int) -> Wishes:
    """Return the leader preferences in the tables of the `cluster` state machine, as of cluster time `time`."""
    preference = read_preference(tables)
    return Wishes(preference.node_ids, preference.named_at, _is_held(tables, time))


def _is_held(tables: ReadTables, time: int) -> bool:
    """Return True if an operator recently transferred leadership, and has not changed the preferred members since.

    The transfer is looked up in the audit trail, which survives restarts and records transfers requested through a node
    of any release.
    """
    for number in range(audit_trail.read_count(tables), 0, -1):
        changes = audit_trail.read_changes(tables, after=number - 1, limit=1)
        if not changes or changes[0].action == "prefer" or time - changes[0].time >= 1000 * HOLD_SECONDS:
            return False
        if changes[0].action == "transfer":
            return True
    return False
