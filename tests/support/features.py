"""The features of a cluster that a test has asked for."""

from __future__ import annotations

from raftcluster import Node
from raftcluster.membership.state.features import Feature
from tests.support.program import BY_DEFAULT


def requested_features(node: Node) -> list[Feature]:
    """Return the cluster's features, except those that are enabled by default."""
    return [each for each in node.members.features() if each.name not in BY_DEFAULT]
