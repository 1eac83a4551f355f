"""Reads from the cluster's tables where the operator wants the leadership, for `raftcluster.consensus.placement`."""

from __future__ import annotations

from typing import Final

from raftcluster.consensus.placement import Wishes
from raftcluster.machine import ReadTables
from raftcluster.membership import audit_trail
from raftcluster.membership.preference import read_preference

HOLD_SECONDS: Final = 15 * 60.0
"""After an operator's transfer, the leadership is not moved for distance or preference for this long."""


def read_wishes(tables: ReadTables, time: int) -> Wishes:
    """Return the wishes that the tables of the state machine `cluster` show at the cluster time `time`."""
    preference = read_preference(tables)
    return Wishes(preference.node_ids, preference.named_at, _is_held(tables, time))


def _is_held(tables: ReadTables, time: int) -> bool:
    """Return True if an operator has lately moved the leadership, and has not named preferred members since.

    The audit trail tells that. It has the transfers that were asked of a node of any release, and outlasts restarts.
    """
    for number in range(audit_trail.read_count(tables), 0, -1):
        changes = audit_trail.read_changes(tables, after=number - 1, limit=1)
        if not changes or changes[0].action == "prefer" or time - changes[0].time >= 1000 * HOLD_SECONDS:
            return False
        if changes[0].action == "transfer":
            return True
    return False
