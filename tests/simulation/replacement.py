"""Replaces one member with another as the product's reconciler does: the current leader takes each step.

The newcomer starts as a learner, becomes a voter once it has caught up, and only then does the old member lose its
vote. A leader that is to go hands over first. What is refused or lost is tried again, for as long as it takes.
"""

from collections.abc import Callable
from functools import partial

from raftcluster.consensus.voter_set import VoterChange
from tests.simulation.process import Process
from tests.simulation.scheduler import Scheduler

POLL_SECONDS = 0.3


class Replacement:
    """One replacement. It is `done` when both changes are committed, and the old member then stops permanently."""

    def __init__(
        self, scheduler: Scheduler, outgoing: Process, incoming: Process, leader: Callable[[], Process | None]
    ) -> None:
        self.outgoing, self.incoming = outgoing, incoming
        self._scheduler, self._leader = scheduler, leader
        self.done = False
        incoming.start()
        self._poll()

    def _poll(self) -> None:
        leader = self._leader()
        if leader is not None and leader.replica is not None:
            self._step(leader)
        if not self.done:
            self._scheduler.after(POLL_SECONDS, self._poll)

    def _step(self, leader: Process) -> None:
        replica = leader.replica
        assert replica is not None
        voters, incoming, outgoing = replica.journal.voters(), self.incoming.name, self.outgoing.name
        if incoming not in voters:
            if replica.has_caught_up(incoming):
                self._change(leader, VoterChange("add", incoming))
        elif leader is self.outgoing:
            leader.run(partial(replica.leadership.transfer, None))
            leader.wake()
        elif outgoing in voters:
            self._change(leader, VoterChange("rem", outgoing))
        elif not replica.journal.has_change_after(replica.engine.commit_index):
            self.done = True
            self._scheduler.counts["replacements"] += 1
            self._scheduler.trace(outgoing, f"is replaced by {incoming}")
            self.outgoing.retire()

    def _change(self, leader: Process, change: VoterChange) -> None:
        replica, counts = leader.replica, self._scheduler.counts
        assert replica is not None

        def on_result(committed: bool) -> None:
            if committed:
                counts["voters added" if change.action == "add" else "voters removed"] += 1

        leader.run(lambda: self._scheduler.trace(leader.name, f"{change}: {replica.change_voters(change, on_result)}"))
        leader.wake()
