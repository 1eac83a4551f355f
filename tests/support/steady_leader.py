"""Keeps a busy machine from changing the leader of real nodes, for tests that assert who leads or in which term."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.consensus import timeouts
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits
from tests.support.helpers import NEVER_SECONDS, PATIENCE_SECONDS, eventually


@contextmanager
def steady_leader(nodes: Collection[Node]) -> Iterator[None]:
    """Let no timeout depose a leader in this process. `nodes` must keep running and stay connected.

    A message can still change the leader, as in a transfer, and a node that knows no leader still campaigns.
    """
    derive = timeouts.derive

    def derive_long_timeouts(*arguments: Any) -> timeouts.Timeouts:
        return derive(*arguments)._replace(election=(NEVER_SECONDS, NEVER_SECONDS), check_quorum=NEVER_SECONDS)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timeouts, "derive", derive_long_timeouts)
        patch.setattr(limits, "STALL_SECONDS", NEVER_SECONDS)
        patch.setattr(limits, "LINK_IDLE_SECONDS", NEVER_SECONDS)
        # A reply that is read late looks like clock skew, for which a leader hands over.
        patch.setattr(limits, "CLOCK_ALARM_SECONDS", NEVER_SECONDS)
        for node in nodes:
            _adopt_timeouts(node)
        yield
    for node in nodes:
        _adopt_timeouts(node)


def _adopt_timeouts(node: Node) -> None:
    """Recompute the node's timeouts, and wait for the append that restarts a follower's election timer."""
    node._runtime.call(Replica._update_timeouts, deadline=PATIENCE_SECONDS)
    replica = node._replica
    election = replica.guard.election
    heard_at = election.leader_heard_at
    eventually(lambda: replica.engine.is_leader or election.leader_heard_at > heard_at, what="the next heartbeat")
