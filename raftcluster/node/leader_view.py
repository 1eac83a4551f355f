"""Reports the leader as this node sees it, and transfers leadership."""

import threading
import time
from collections.abc import Callable
from typing import Final

from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import RaftclusterError
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.membership.state.tables import ClusterView

log = get_queued_logger("raftcluster.node")

HAND_OVER_SECONDS: Final = 1.0
"""How long a closing leader waits for its successor. It waits longer if network latency slows the transfer."""


class LeaderView:
    """Queries the replica about the leader. Thread-safe.

    If the node has stopped, the methods raise its error, except for `hand_over`, which logs it.
    """

    def __init__(self, runtime: Runtime, label: Callable[[str], str]) -> None:
        """Subscribe to the role changes of `runtime`.

        `label` returns the name of a member that is not in the tables yet, because a joining node hears of the leader
        before it has the tables.
        """
        self._runtime = runtime
        self._label = label
        self.changed = threading.Event()
        """Set whenever the leader or this node's role changes. The waiter is responsible for clearing it."""
        runtime.on_role(self.changed.set)

    def leader_and_term(self) -> tuple[str | None, int]:
        """Return the leader's id, or None while there is none, and the term."""
        return self._runtime.call(lambda replica: (replica.engine.leader, replica.engine.term))

    def leader(self) -> str | None:
        """Return the leader's id, or None while there is none."""
        return self._runtime.call(lambda replica: replica.engine.leader)

    def is_leader(self) -> bool:
        """Return True if this node is the leader."""
        return self.leader() == self._runtime.id

    def leader_name(self) -> str | None:
        """Return the leader's name, or None while there is none."""
        leader = self.leader()
        if leader is None:
            return None
        if leader == self._runtime.id:
            return self._runtime.name
        member = self._runtime.query("cluster", ClusterView.read).live().get(leader)
        return self._label(leader) if member is None else member.name

    def transfer(self, former: str | None, target: str | None, seconds: float) -> str | None:
        """Transfer leadership from `former` to `target`, or to any other voter if `target` is None.

        Return the new leader's id, or None if leadership did not move within `seconds`.
        """
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.changed.clear()
            self._runtime.call(lambda replica: replica.leadership.transfer(target))
            self.changed.wait(self._transfer_seconds(target))
            leader = self.leader()
            has_moved = leader is not None and leader != former
            if has_moved and (target is None or leader == target):
                return leader
        return None

    def _transfer_seconds(self, target: str | None) -> float:
        return self._runtime.call(lambda replica: replica.leadership.transfer_seconds(target))

    def hand_over(self) -> None:
        """If this node is the leader, have another node elected before this one closes.

        A handover takes milliseconds. Without it, the other members would need hundreds of milliseconds to notice that
        the leader is gone.
        """
        try:
            if not self._runtime.call(lambda replica: replica.engine.is_leader and replica.leadership.transfer()):
                return
            end = time.monotonic() + max(HAND_OVER_SECONDS, self._transfer_seconds(None))
            while time.monotonic() < end and self._runtime.call(lambda replica: replica.engine.is_leader):
                self.changed.wait(0.01)
                self.changed.clear()
        except RaftclusterError as error:
            log.info("leadership was not handed over: %s", error)


def match_indexes(replica: Replica) -> dict[str, int]:
    """Return the index of the last entry that each voter and each linked peer has stored.

    Only the leader knows these indexes, so the result is empty on any other node. Runs on the tick thread.
    """
    engine = replica.engine
    if not engine.is_leader:
        return {}
    indexes = {peer: engine.match_index(peer) for peer in engine.others | replica.guard.linked}
    return {peer: index for peer, index in indexes.items() if index is not None}
