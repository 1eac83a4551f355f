"""Judges whether a node has lately shown that it can do its job. This module does no input or output.

The health check, `/ready`, the status page and the metrics all use this judgement. The absence of alarms is not enough
for it, because an alarm needs a known cause, some seconds, and a thread that looks for it. So the judgement is made by
whoever reads the status, from the age of the node's evidence. That there is a status shows that the tick thread runs.
"""

from __future__ import annotations

from typing import Final

from raftcluster.node.alarms.catalogue import kind_of
from raftcluster.status import NodeStatus, has_leader

BEHIND_SECONDS: Final = 3.0
"""A member that may lack what was committed this long ago is behind. This outlasts an election with a split vote."""
READY_ENTRIES: Final = 1_000
"""A node with more entries that are committed but not applied is behind, since a check would wait for them."""
UNWATCHED_SECONDS: Final = 5.0
"""The alarms of a node that has not looked for any for this long say nothing. It usually looks twice a second."""


def unfit_reason(status: NodeStatus) -> str:
    """Return why the node cannot be relied on, or an empty text if it can. The text is public, so it has no names."""
    return _missing_evidence(status) or alarmed_reason(status)


def alarmed_reason(status: NodeStatus) -> str:
    """Return the reason if an alarm says that the node is unfit, and otherwise an empty text."""
    codes = {row["code"] for row in status.get("cluster_alarms", ()) if row["subject"] in ("", status["name"])}
    reasons = [unready for code in codes if (unready := kind_of(code).unready)]
    return min(reasons).reason if reasons else ""


def _missing_evidence(status: NodeStatus) -> str:
    """Return what the node has not shown lately. Before release 0.4 a status has no ages, and only the rest counts."""
    if status["failure"]:
        return "the node has failed"
    if status["storage"] != "ok":
        return f"storage {status['storage']}"
    if not status["members"]:
        return "waiting for the cluster's tables"
    state_age = status.get("state_age", 0.0)
    if state_age is None or state_age > BEHIND_SECONDS:
        return "catching up" if has_leader(status) else "no leader"
    if status["commit_index"] - status["applied_index"] > READY_ENTRIES:
        return "catching up"
    if status.get("alarms_age", 0.0) > UNWATCHED_SECONDS:
        return "the alarm monitor has stalled"
    return ""
