"""The condition for sending checks to a node."""

from __future__ import annotations

from raftcluster.node.alarms.fitness import unfit_reason
from raftcluster.status import NodeStatus


def obstacle(status: NodeStatus) -> str:
    """Return why this node is not ready, or an empty text if it is. The text is public, so it has no names.

    A ready node is fit, as one whose health is OK. The other reasons are no faults, but checks should go elsewhere.
    """
    if reason := unfit_reason(status):
        return reason
    if status["name"] in status["arbiters"]:
        return "an arbiter takes no checks"
    if status.get("forming"):
        return "the cluster is forming"
    return "starting" if status.get("starting") else status.get("unready", "")
