"""Lets the membership reconciler read and change the set of voters in the consensus engine."""

import threading
import time
from collections.abc import Collection
from concurrent.futures import Future, wait
from typing import Final

from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.consensus.voter_set import VoterChange
from raftcluster.errors import Unavailable
from raftcluster.internal.error_classes import try_again
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.reconciliation.reconciler import VoterStatus
from raftcluster.membership.state.tables import ClusterView
from raftcluster.node import time_jump
from raftcluster.transport.certificates import BACKDATED
from raftcluster.transport.ports import Links

RELINK_SECONDS: Final = 2.0
"""Time that a running member may need to restore a lost link."""
ACKNOWLEDGE_SECONDS: Final = 5.0
"""Time that the remaining voters get to acknowledge the log, in each attempt to take a vote."""
POLL_INTERVAL: Final = 0.02


class EngineVoters:
    """Reads and changes the set of voters. Usable from any thread except the tick thread."""

    def __init__(self, runtime: Runtime, links: Links) -> None:
        self._runtime = runtime
        self._links = links

    def quorum(self) -> Quorum:
        """Return the voters, and the members that are up as this node sees it."""
        return self._runtime.call(self._quorum)

    def steady_quorum(self) -> Quorum:
        """Like `quorum`, but first wait up to `RELINK_SECONDS` for recently closed links to be restored.

        Every certificate generation replaces all links, so a running member may have none for a moment.
        """
        members = self._runtime.query("cluster", ClusterView.read).live()

        def sample(replica: Replica) -> tuple[Quorum, bool]:
            gaps = map(replica.unlinked_for, members)
            return self._quorum(replica), all(gap is None or gap >= RELINK_SECONDS for gap in gaps)

        end = time.monotonic() + RELINK_SECONDS
        while True:
            quorum, is_steady = self._runtime.call(sample)
            if is_steady or time.monotonic() >= end:
                return quorum
            threading.Event().wait(POLL_INTERVAL)

    def answered_since(self, since: float) -> frozenset[str]:
        """Ping the linked members. Return this node and those that have answered since the monotonic time `since`."""
        return self._runtime.call(lambda replica: self._quorum(replica).up.difference(self._links.probe(since)))

    @staticmethod
    def _quorum(replica: Replica) -> Quorum:
        return Quorum(replica.journal.voters(), frozenset({replica.me, *replica.guard.linked}))

    def confirm_clock(self, today: str) -> None:
        """Run `time_jump.confirm_clock` on the tick thread, for `Members.confirm_clock`."""
        self._runtime.call(lambda replica: time_jump.confirm_clock(replica, today))

    def status(self, learners: Collection[str]) -> VoterStatus:
        """Return the voters, whether they are changing, and which of the `learners` have caught up."""
        return self._runtime.call(lambda replica: self._status(replica, learners))

    @staticmethod
    def _status(replica: Replica, learners: Collection[str]) -> VoterStatus:
        engine = replica.engine
        voters = replica.journal.voters()
        skew_ms = replica.clock.skews(engine.term, voters, replica.me).get(replica.me)
        may_be_ahead = skew_ms is None or skew_ms >= 1000 * BACKDATED.total_seconds()
        return VoterStatus(
            leader=engine.is_leader,
            led=replica.has_leader,
            voters=voters,
            changing=replica.journal.has_change_after(engine.commit_index),
            caught_up=frozenset(filter(replica.has_caught_up, learners)),
            clock_ahead=engine.is_leader and may_be_ahead,
        )

    def _voters(self) -> frozenset[str]:
        return self._runtime.call(lambda replica: replica.journal.voters())

    def add_voter(self, node_id: str) -> None:
        """Promote a learner to a voter. Raises `Unavailable`."""
        if node_id not in self._voters():
            self._change(VoterChange("add", node_id))

    def remove_voter(self, node_id: str) -> None:
        """Remove a member from the set of voters.

        Raises:
            Unavailable: The change was not committed. Also raised by a leader that is asked to remove itself: it hands
                over leadership, and its successor makes the change.
            Rejected: The remaining voters have not shown that they are a quorum.
        """
        if node_id not in self._voters():
            return
        if self._runtime.call(lambda replica: replica.me == node_id and replica.leadership.transfer()):
            raise Unavailable("handing over leadership first", subject=node_id, remedy="the next leader will continue")
        if not self._wait_for_quorum_without(node_id):
            member = self._runtime.query("cluster", ClusterView.read).members.get(node_id)
            name = member.name if member else node_id
            raise try_again(
                "would-lose-quorum",
                f"without {name} too few voters are up to date; it keeps its vote until more are",
                subject=node_id,
                remedy="start the others",
            )
        self._change(VoterChange("rem", node_id))

    def _wait_for_quorum_without(self, node_id: str) -> bool:
        """Return True once a majority of the other voters has acknowledged all that is committed at this call.

        That includes the entry that asks for the change. A link alone proves nothing, since it outlasts a silent host.
        And a change of voters counts as soon as it is appended, so nothing commits until this majority answers.
        """
        committed = self._runtime.call(lambda replica: replica.engine.commit_index)

        def sample(replica: Replica) -> tuple[Quorum, Quorum]:
            engine = replica.engine
            if not engine.is_leader:
                raise Unavailable("this node is not the leader", subject=node_id, remedy="the leader will continue")
            linked = self._quorum(replica)
            behind = {peer for peer in engine.others if (engine.match_index(peer) or 0) < committed}
            return linked, Quorum(linked.voters, linked.up - behind)

        end = time.monotonic() + ACKNOWLEDGE_SECONDS
        while True:
            linked, up_to_date = self._runtime.call(sample)
            if up_to_date.can_lose(node_id):
                return True
            if not linked.can_lose(node_id) or time.monotonic() >= end:
                return False
            threading.Event().wait(POLL_INTERVAL)

    def transfer_leadership(self) -> None:
        """If this node is the leader, start transferring leadership to another voter. Raises `Unavailable`."""
        self._runtime.call(lambda replica: replica.engine.is_leader and replica.leadership.transfer())

    def _change(self, change: VoterChange, seconds: float = 5.0) -> None:
        """Propose a voter change, and wait up to `seconds` for it to commit. Raises `Unavailable`."""
        committed: Future[bool] = Future()

        if not self._runtime.call(lambda replica: replica.change_voters(change, committed.set_result)):
            raise Unavailable(
                f"the voters cannot be changed now ({change.action} {change.node})",
                subject=change.node,
                remedy=(
                    "another change is under way, this node is not the leader, "
                    "or the learner has not caught up; retrying"
                ),
            )
        wait([committed], seconds)
        if not committed.done() or not committed.result():
            raise Unavailable(
                f"the change of voters was not committed ({change.action} {change.node})", subject=change.node
            )
