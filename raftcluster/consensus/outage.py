"""Detection of outages: periods in which a node has no leader that commits, or lags far behind that leader.

A node that refuses its own operations (`Replica.suspend`) is in an outage as well, because the effect on its callers is
the same. `OutageWatch` only reads the replica, and takes no part in consensus.
"""

from raftcluster.consensus.entry_fields import INDEX
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits
from raftcluster.internal.host import Outage


class _Lag:
    """Detects a follower that applies entries too late for its callers.

    It records the leader's commit index as a *mark*, measures how long this node takes to reach it, and then sets the
    next mark.
    """

    def __init__(self, now: float) -> None:
        self._mark = 0
        self._marked_at = now
        self._behind_since: float | None = None

    def behind_since(self, replica: Replica, now: float) -> float | None:
        """Return the time since which this node has been lagging, or None if it is keeping up."""
        applied = replica.engine.applied
        committed = applied if replica.engine.is_leader else replica.guard.leader_commit_index
        waited = now - self._marked_at
        is_far = replica.is_fetching or committed - applied > limits.CATCH_UP_ENTRIES
        if applied >= min(self._mark, committed):
            if self._behind_since is not None and not is_far:
                self._behind_since = self._marked_at if waited >= replica.engine.timeouts.outage else None
            self._mark = committed
            self._marked_at = now
        elif self._behind_since is None and (is_far or waited > limits.CALL_SECONDS):
            self._behind_since = self._marked_at
        return self._behind_since


class OutageWatch:
    """This node's outage state. The tick thread updates `current`, and any thread may read it."""

    def __init__(self, now: float) -> None:
        self.current: Outage | None = None
        """The current outage, or None while a leader commits and this node keeps up with it."""
        self.heard: set[str] = set()
        """Peers that have sent a message during the outage. The runtime adds them.

        An open link alone does not show that a peer is alive, because a link survives several seconds of silence.
        """
        self._hears_majority = False
        # When a leader was last known to be both heard and committing.
        self._led_at = now
        # When the commit index last advanced, or nothing was waiting to be committed.
        self._committed_at = now
        self._commit_index = 0
        self._lag = _Lag(now)

    def update(self, replica: Replica, now: float) -> None:
        """Start, update or end the outage. Call this after delivering the received messages to `replica`."""
        if self.current is None and now - self._led_at < limits.UPKEEP_SECONDS:
            return
        if replica.is_suspended:
            self.current = Outage(self._led_at, can_elect=False)
            return
        behind_since = self._lag.behind_since(replica, now)
        if behind_since is not None:
            self.current = Outage(behind_since, can_elect=False)
            return
        heard_at = now if replica.engine.is_leader else replica.guard.election.leader_heard_at
        # Hearing a leader is not enough: a voter with a full disk keeps its leader in office, but acknowledges nothing.
        index = replica.engine.commit_index
        if index > self._commit_index or (index >= replica.journal.last[INDEX] and replica.health == "ok"):
            self._commit_index = index
            self._committed_at = now
        self._led_at = max(self._led_at, min(heard_at, self._committed_at))
        if now - self._led_at < replica.engine.timeouts.outage:
            self.current = None
            self.heard.clear()
            return
        voters = replica.journal.voters()
        linked_voters = voters & {replica.me, *replica.guard.linked}
        heard_voters = voters & {replica.me, *self.heard}
        can_elect = 2 * len(linked_voters) > len(voters)
        hears_majority = 2 * len(heard_voters) > len(voters)
        if self.current is None:
            self.current = Outage(self._led_at, can_elect)
        elif can_elect != self.current.can_elect or hears_majority != self._hears_majority:
            self.current = Outage(now if can_elect else self._led_at, can_elect)
        self._hears_majority = hears_majority
