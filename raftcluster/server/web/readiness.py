"""Readiness: whether a load balancer should send greylist checks to a node."""

from raftcluster.node.alarms.fitness import unfit_reason
from raftcluster.status import NodeStatus


def unready_reason(status: NodeStatus) -> str:
    """Return why this node is not ready, or an empty string. The text is public, so it contains no names.

    A node that is unfit (see `unfit_reason`) is not ready. The other reasons, such as being an arbiter, are not faults,
    but they also mean that checks should go to another node.
    """
    if reason := unfit_reason(status):
        return reason
    if status["name"] in status["arbiters"]:
        return "an arbiter takes no checks"
    if status.get("forming"):
        return "the cluster is forming"
    return "starting" if status.get("starting") else status.get("unready", "")
