"""Keeps a node's first commands out of the log until the baseline features are enabled.

A new cluster, or one whose data an old release has written, enables them just after it has elected a leader (see
`membership.state.features`). A command that was already waiting for that leader would get into the log first, and be
rejected as unknown.
"""

import math
from collections.abc import Collection, Iterable

from raftcluster.codec import Value
from raftcluster.consensus.operations import Operation
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import CORE_FEATURES, GatedMachine, enabled_features
from raftcluster.machine import StateMachine
from raftcluster.membership.state.audit_trail import ATTRIBUTED
from raftcluster.membership.state.features import BASELINE, missing_baseline
from raftcluster.objects.batch_command import is_batch


class BaselineHold:
    """The replica's `SendHold` from the node's start until the baseline is enabled. Runs on the tick thread."""

    def __init__(self, replica: Replica, machines: Iterable[StateMachine], features: Collection[str]) -> None:
        self._replica = replica
        self._features = features
        self._gated = {
            each.name
            for each in machines
            if isinstance(each, GatedMachine) and not BASELINE.isdisjoint(each.features.additions)
        }
        self._give_up_at = math.inf

    def applies_to(self, operation: Operation) -> bool:
        """Return True if the operation may need a baseline feature. The commands that enable them do not."""
        if operation.machine == "cluster":
            return any(map(_is_gated_cluster_command, operation.commands))
        return operation.machine in self._gated or any(map(is_batch, operation.commands))

    def is_over(self) -> bool:
        """Return True once the baseline is enabled, or if that is overdue.

        A member that cannot report must not stop the commands that need no feature, so the hold ends well within a
        call's deadline after this node has caught up with a leader.
        """
        replica = self._replica
        now = replica.ports.now()
        if self._give_up_at == math.inf and replica.queries.staleness() < math.inf:
            self._give_up_at = now + limits.CALL_SECONDS / 2
        enabled = enabled_features(replica.applier.tables("cluster"))
        return not missing_baseline(enabled, self._features) or now >= self._give_up_at


def _is_gated_cluster_command(command: Value) -> bool:
    match command:
        case [verb, _, inner] if verb == ATTRIBUTED:
            command = inner
    match command:
        case [str(verb), *_]:
            return CORE_FEATURES.feature_of.get(f"cluster command {verb}") in BASELINE
    return False
