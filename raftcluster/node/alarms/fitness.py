"""Decides whether a node is fit, meaning that it has recently shown that it can do its job.

The health check, `/ready`, the status page and the metrics all use this decision. The absence of alarms is not enough,
because an alarm needs a known cause, takes a few seconds to be raised, and depends on a running monitor thread. The
reader of the status therefore makes the decision, based on how long ago the node was last up to date and how long ago
it last checked its alarms. The existence of a status proves that the tick thread is running.

This module does no I/O.
"""

from typing import Final

from raftcluster.node.alarms.catalogue import kind_of
from raftcluster.status import NodeStatus, has_leader

BEHIND_SECONDS: Final = 3.0
"""A member counts as behind if it may lack entries that were committed this many seconds ago.

The value is longer than an election with a split vote takes.
"""
READY_ENTRIES: Final = 1_000
"""Maximum number of committed entries that a ready node may have left to apply.

With more, the node counts as behind, because checks would have to wait for those entries.
"""
UNWATCHED_SECONDS: Final = 5.0
"""If the alarm monitor has not completed a step for this long, the node's alarms can no longer be trusted.

The monitor normally takes two steps per second.
"""


def unfit_reason(status: NodeStatus) -> str:
    """Return why the node cannot be relied on, or an empty string. The text is public, so it contains no names."""
    return _missing_evidence(status) or alarmed_reason(status)


def may_stop(status: NodeStatus, *, gives_up_vote: bool) -> bool:
    """Return whether the other voters would form a quorum without this node, as far as it knows."""
    voters = status["voters"]
    if status["id"] not in voters:
        return bool(status["members"])  # Without the tables, the node does not know the voters yet.
    if len(status["members"]) == 1:
        return True  # No other host depends on this one.
    unready = {row["subject"] for row in status["cluster_alarms"] if kind_of(row["code"]).unready}
    others = sum(
        row["linked"] and row["name"] not in unready and (row["trails_by"] or 0) <= READY_ENTRIES
        for row in status["members"]
        if row["id"] in voters and row["id"] != status["id"]
    )
    needed = 1 if gives_up_vote and len(voters) == 2 else len(voters) // 2 + 1
    return has_leader(status) and others >= needed


def alarmed_reason(status: NodeStatus) -> str:
    """Return the reason if an alarm marks the node as unfit, or an empty string otherwise."""
    codes = {row["code"] for row in status["cluster_alarms"] if row["subject"] in ("", status["name"])}
    reasons = [unready for code in codes if (unready := kind_of(code).unready)]
    return min(reasons).reason if reasons else ""


def _missing_evidence(status: NodeStatus) -> str:
    """Return why the node is unfit, judging by its status without the alarms, or "" if the status shows no reason."""
    if status["failure"]:
        return "the node has failed"
    if status["storage"] != "ok":
        return f"storage {status['storage']}"
    if not status["members"]:
        return "waiting for the cluster's tables"
    state_age = status["state_age"]
    if state_age is None or state_age > BEHIND_SECONDS:
        return "catching up" if has_leader(status) else "no leader"
    if status["commit_index"] - status["applied_index"] > READY_ENTRIES:
        return "catching up"
    if status["alarms_age"] > UNWATCHED_SECONDS:
        return "the alarm monitor has stalled"
    return ""
