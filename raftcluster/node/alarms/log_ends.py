"""Determines which members lack committed entries while the cluster has no leader to keep track of them.

`recover` refuses to run on such a member, so the operator must not be advised to run it there. Members without a leader
therefore tell each other where their logs end.
"""

import math
import time
from typing import Final

from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.messages import LogEnd
from raftcluster.consensus.replica import Replica
from raftcluster.node.alarms.fitness import BEHIND_SECONDS

MESSAGE: Final = "log_end"
REPEAT_SECONDS: Final = 1.0


class LogEnds:
    """Exchanges commit indexes and last log indexes with the linked members. Runs on the tick thread."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._can_send = dispatcher.can_send
        self._of_peers: dict[str, LogEnd] = {}
        self._sent_at = -math.inf
        dispatcher.register(LogEnd, self._on_message)

    def exchange(self, replica: Replica, state_age: float) -> list[str]:
        """Send this node's indexes if due, and return the members that lack entries known to be committed.

        Peers are contacted and considered only while this node has no leader or is not up to date.
        """
        # A non-voter assumes that the last leader still leads, so only the age of its state reveals a lost leader.
        is_led = replica.has_leader and state_age <= BEHIND_SECONDS
        linked = set() if is_led else replica.guard.linked
        self._of_peers = {peer: end for peer, end in self._of_peers.items() if peer in linked}
        own = LogEnd(type=MESSAGE, commit_index=replica.engine.commit_index, last_index=replica.journal.last_index)
        if linked and time.monotonic() - self._sent_at >= REPEAT_SECONDS:
            self._sent_at = time.monotonic()
            for peer in sorted(linked):
                if self._can_send(peer, MESSAGE):
                    replica.ports.send(peer, own)
        ends = {**self._of_peers, replica.me: own}
        committed = max(end["commit_index"] for end in ends.values())
        return [member for member, end in ends.items() if end["last_index"] < committed]

    def _on_message(self, peer: str, message: LogEnd) -> None:
        self._of_peers[peer] = message
