"""A node's own vote: waiting for it at startup, and giving it up for a planned stop (see `planned_stop`)."""

import logging
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Final

from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.messages import StopNotice
from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import RaftclusterError
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.node.planned_stop import GIVE_UP_SECONDS, PlannedStop, StopOutcome

log = get_queued_logger("raftcluster.cluster")

LATE_SECONDS: Final = 1.0
"""Extra time that `give_up` waits beyond `GIVE_UP_SECONDS`. The tick thread enforces that timeout, but may hang."""
LOOK_SECONDS: Final = 0.02
"""Polling interval while a node waits for its vote."""


class OwnVote:
    """Waits for this node's vote, and gives it up for a stop. Usable from any thread except the tick thread."""

    def __init__(self, runtime: Runtime, replica: Replica, dispatcher: Dispatcher) -> None:
        """Hook into the messages of `dispatcher`. The tick thread must not have started yet."""
        self._runtime = runtime
        self.is_given_up_at_stop = False
        """Set by a service that calls `give_up` before it closes the node."""
        self._stop = PlannedStop(replica)
        dispatcher.register(StopNotice, self._stop.on_message)
        dispatcher.on_link_down = self._stop.on_link_down

    def wait(self, end: float, is_stopped: Callable[[], bool]) -> None:
        """Wait until this node is a voter, or knows that it is an observer.

        Until a new or returning member votes, the cluster tolerates fewer failures than its operator expects. A node
        that had its vote when it stopped does not wait, with or without a quorum. Neither does a node that has failed.

        Args:
            end: The monotonic time at which the call logs a warning and returns.
            is_stopped: Returns True when the call should give up.
        """
        while not is_stopped() and self._runtime.failure is None:
            with suppress(RaftclusterError):  # The tick thread is busy, or has just stopped.
                if not self._runtime.call(self._is_waiting_for_vote):
                    return
            if time.monotonic() >= end:
                name = self._runtime.name
                log.warning("%s is not a voter yet; check `raftcluster status` before you stop a member", name)
                return
            time.sleep(LOOK_SECONDS)

    def _is_waiting_for_vote(self, replica: Replica) -> bool:
        """Return True if this node is still waiting for its vote. A newly joined node has no member row yet."""
        member = ClusterTables(replica.applier.tables("cluster")).member(replica.me)
        return member is None or member.role == "learner" or self._stop.is_away()

    def awaited_partner(self) -> str:
        """Return the name of the only voter if this node has given up its vote, or "" otherwise. Never raises."""
        try:
            return self._runtime.call(_awaited_partner)
        except RaftclusterError:
            return ""

    def give_up(self) -> bool:
        """Give up this node's vote, and return True if the leader confirmed it. See `Node.give_up_vote`."""
        done: Future[StopOutcome] = Future()
        end = time.monotonic() + GIVE_UP_SECONDS + LATE_SECONDS
        try:
            self._runtime.call(lambda _: self._stop.begin(done.set_result))
        except RaftclusterError as error:
            log.debug("the vote cannot be given up: %s", error)
            return False
        wait([done], max(0.0, end - time.monotonic()))
        if not done.done():
            log.warning("this node may stop without giving up its vote, because it has failed or is not responding")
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
