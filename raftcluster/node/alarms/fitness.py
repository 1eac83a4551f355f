"""Decides whether a node has recently shown that it can do its job. This module does no I/O.

The health check, `/ready`, the status page and the metrics all use this decision. The absence of alarms is not enough,
because an alarm needs a known cause, takes a few seconds, and depends on a thread to detect it. The reader of the
status therefore decides, based on the age of the node's evidence. The existence of a status proves that the tick thread
is running.
"""

from __future__ import annotations

from typing import Final

from raftcluster.node.alarms.catalogue import kind_of
from raftcluster.status import NodeStatus, has_leader

BEHIND_SECONDS: Final = 3.0
"""A member is behind if it may lack entries committed this long ago. Longer than an election with a split vote."""
READY_ENTRIES: Final = 1_000
"""Maximum number of committed but unapplied entries. With more, a node is behind, since checks would wait for them."""
UNWATCHED_SECONDS: Final = 5.0
"""Time without a monitor step after which a node's alarms are meaningless. Steps normally run twice a second."""


def unfit_reason(status: NodeStatus) -> str:
    """Return why the node cannot be relied on, or an empty string. The text is public, so it contains no names."""
    return _missing_evidence(status) or alarmed_reason(status)


def alarmed_reason(status: NodeStatus) -> str:
    """Return the reason if an alarm marks the node as unfit, or an empty string otherwise."""
    codes = {row["code"] for row in status.get("cluster_alarms", ()) if row["subject"] in ("", status["name"])}
    reasons = [unready for code in codes if (unready := kind_of(code).unready)]
    return min(reasons).reason if reasons else ""


def _missing_evidence(status: NodeStatus) -> str:
    """Return why the status itself shows the node to be unfit, or "". Before 0.4, a status has no ages to check."""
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
