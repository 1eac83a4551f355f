"""Runs `planned_stop` on a node's tick thread, and lets other threads wait for it."""

from __future__ import annotations

import logging
import time
from concurrent.futures import Future, wait
from typing import Final

from raftcluster.consensus.replica import Replica
from raftcluster.consensus.rollback_detector import RollbackDetector
from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import RaftclusterError
from raftcluster.membership.tables import ClusterView
from raftcluster.node.planned_stop import GIVE_UP_SECONDS, MESSAGE, PlannedStop, StopOutcome

log = logging.getLogger("raftcluster.cluster")

LATE_SECONDS: Final = 1.0
"""The tick thread ends a stop at its deadline. In case that thread hangs, the caller waits only this much longer."""


class OwnVote:
    """Gives up this node's vote for a stop. Any thread but the tick thread may use it."""

    def __init__(self, runtime: Runtime, replica: Replica, detector: RollbackDetector) -> None:
        """Join the messages and the steps of `detector`, whose tick thread has not started yet."""
        self._runtime = runtime
        self._stop = PlannedStop(replica, lambda peer: detector.can_send(peer, MESSAGE))
        detector.handlers[MESSAGE] = self._stop.on_message
        detector.on_link_down = self._stop.on_link_down
        detector.on_step.append(self._stop.step)

    def is_away(self) -> bool:
        """Return True if this node waits to get its vote back. Raises `Unavailable`."""
        return self._runtime.call(lambda _: self._stop.is_away())

    def awaited_partner(self) -> str:
        """Return the name of the only voter if this node has given up its vote, or else "". Never raises."""
        try:
            return self._runtime.call(_awaited_partner)
        except RaftclusterError:
            return ""

    def give_up(self) -> bool:
        """Do what `Node.give_up_vote` describes."""
        done: Future[StopOutcome] = Future()
        end = time.monotonic() + GIVE_UP_SECONDS + LATE_SECONDS
        try:
            self._runtime.call(lambda _: self._stop.begin(done.set_result))
        except RaftclusterError as error:
            log.debug("the vote cannot be given up: %s", error)
            return False
        wait([done], max(0.0, end - time.monotonic()))
        if not done.done():
            log.warning("this node may stop with its vote, because it has failed or does not answer")
            return False
        outcome = done.result()
        if outcome.text:
            log.log(logging.INFO if outcome.is_given_up else logging.WARNING, "%s", outcome.text)
        return outcome.is_given_up


def _awaited_partner(replica: Replica) -> str:
    view = ClusterView.read(replica.applier.tables("cluster"), replica.time())
    voters = replica.journal.voters()
    if replica.me not in [each.node_id for each in view.away(voters)]:
        return ""
    (partner,) = voters
    return view.members[partner].name
