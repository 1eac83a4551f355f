"""The interface for data that must end up in only one cluster when hosts leave with their data.

A host that leaves keeps a copy of all tables. That is wrong for records that stand for work to be done once, such as
held messages. Their owner implements `Divisible` on its `RecordedFiles`, and records in the log who keeps what.
The items of the application's queues all stay with one member, so that they keep their order.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path

from raftcluster.machine import ReadTables, StateMachine, Tables
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterView
from raftcluster.storage.directory import knows_removal


def is_removed(directory: Path, view: ClusterView, node_id: str) -> bool:
    """Return True if a stopped node was up until its removal, and its cluster goes on. `view` is its last one."""
    if view.removing == node_id:  # The node may have lost its links before the last entry of the removal.
        is_out = knows_removal(directory)
    else:
        is_out = node_id in view.members and node_id not in view.live()
    return is_out and view.destruction is None


def unheard_members(view: ClusterView) -> list[str]:
    """Return the names of the members of a dismantled cluster that may keep more than their share of the data."""
    holders = [each for each in view.live().values() if each.generation]  # The others were never admitted.
    if view.destruction is None or len(holders) == 1:
        return []
    return sorted(each.name for each in holders if each.node_id not in view.destruction.recorded)


def are_queues_elsewhere(directory: Path, view: ClusterView, node_id: str) -> bool:
    """Return True if a node's own last `view` proves that another host keeps the items of the queues."""
    if view.destruction is None:
        return is_removed(directory, view, node_id)
    # The end of this node's log may be uncommitted. But a member reports only after its claim was committed.
    return view.queue_keeper != node_id and view.queue_keeper in view.destruction.recorded


class Divisible(ABC):
    """Records of which each should survive in exactly one cluster. In doubt, a host keeps a record that it can use."""

    name: str

    @abstractmethod
    def count(self) -> int:
        """Return the number of records in the cluster."""

    @abstractmethod
    def claim_share(self, on_progress: Callable[[], None]) -> None:
        """Claim the records that this node keeps. Called after `dismantle`, before the node reports `recorded`.

        Calls `on_progress` after each small step. Idempotent. Raises its errors, and those of a proposal.
        """

    @abstractmethod
    def begin_hand_over(self, member: Member) -> int:
        """Keep a running member from adding records, because it is about to be removed. Return an id for that pause.

        During the pause of another member, raises an error with the code `change-under-way` and its name as subject.
        """

    @abstractmethod
    def complete_hand_over(self, member: Member, pause: int) -> None:
        """Record that the other members have all files that `member` had when the pause began."""

    @abstractmethod
    def cancel_hand_over(self, member: Member, pause: int) -> None:
        """End the pause, because the member stays."""

    @abstractmethod
    def keep_share(
        self,
        directory: Path,
        tables_of: Callable[[StateMachine], Tables],
        committed_of: Callable[[StateMachine], ReadTables] | None,
        view: ClusterView,
        node_id: str,
    ) -> None:
        """Delete the records that are not this stopped node's share, and have its next start delete their files.

        Mark those that another host may keep too. `view` is the node's last view of the cluster that it leaves.
        `committed_of` gives the tables of the last checkpoint, whose claims hold for a node that has missed the others'
        reports. It is None if the node has waited for those, since a silent member may be lost with its share.

        The changes to the tables become durable later, so a second call must come to the same result. Raises storage
        errors.
        """
