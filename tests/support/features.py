"""The features that a test has declared, and nodes that lack some of the library's."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from raftcluster import Node
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS, SAFE_DEFAULTS, STRICT_GUARANTEES
from raftcluster.membership.state.features import Feature
from tests.support.program import FEATURE_TABLES, FEATURES


def requested_features(node: Node) -> list[Feature]:
    """Return the cluster's features, except the library's. The example tests of the newest release import this, too."""
    return [each for each in node.members.features() if each.name not in FEATURES]


def enabled_features(node: Node) -> set[str]:
    return {each.name for each in node.members.features() if each.enabled}


@contextmanager
def older_version(*lacking: str) -> Iterator[None]:
    """Let the nodes that join or start in this block lack these features of the library.

    A founder enables all that it supports, so a cluster can only have such a member if it was founded in this block.
    """
    if SAFE_DEFAULTS in lacking:  # No release has the later rules without the earlier ones.
        lacking += (CONSISTENT_RESULTS,)
    if CONSISTENT_RESULTS in lacking:
        lacking += (STRICT_GUARANTEES,)
    with pytest.MonkeyPatch.context() as patch:
        for table in FEATURE_TABLES:
            patch.setattr(
                table, "additions", {name: its for name, its in table.additions.items() if name not in lacking}
            )
        yield
