"""A node of a test's cluster: it can be killed, and shows whether it has work left."""

from __future__ import annotations

from collections.abc import Mapping, Set
from pathlib import Path
from typing import Any, NamedTuple

from raftcluster.consensus.replica import Replica
from raftcluster.membership.features import reportable
from raftcluster.membership.keystore import Keystore
from raftcluster.membership.tables import ClusterView
from raftcluster.node.node import Node
from raftcluster.node.surroundings import Surroundings
from raftcluster.transport.certificates import Minted, issue


def sign_in_process(cluster_id: str, generation: int, requests: Mapping[str, bytes], manifest: bytes) -> Minted:
    """A `Signer` without a child process, which would be half the cost of a new cluster. A test's root key is no secret."""
    return issue(cluster_id, generation, requests, manifest)


class Position(NamedTuple):
    """A node's place in the cluster at one moment. Nodes are named by their ids."""

    leader: str | None
    voters: frozenset[str]
    reached: frozenset[str]
    """This node, and those whose links it uses."""
    indexes: frozenset[int]
    """Of the last entry, the last durable one and the last applied one."""


class ControlledNode(Node):
    """Thread: any but the tick thread."""

    def __init__(self, path: Path, surroundings: Surroundings, *, ready_seconds: float = 0, **settings: Any) -> None:
        """As `Node.open`."""
        self._surroundings = surroundings
        super().__init__(path, **settings)
        self._wait_until_open(ready_seconds)

    def kill(self) -> None:
        """End as a process that is killed: without a hand-over, a last checkpoint or an event."""
        with self._closing:
            if not self._closed:
                self._closed = True
                self._runtime.stop(flush_seconds=0)
                self._undo.close()

    def position(self) -> Position:
        """Raises the error of a node that has stopped."""
        return self._runtime.call(_position)

    def is_reconciled(self, ids: Set[str]) -> bool:
        """True if these members are voters, no generation is under way, and this node has reported its program and has only
        the keys in force. Otherwise the reconciler looks at once, instead of after its interval."""
        view = self.query("cluster", ClusterView.read)
        is_done = (
            view.active is not None
            and view.head is not None
            and not (view.pending or view.amendment or view.certified_removed())
            and ids <= {each.node_id for each in view.live().values() if each.role == "voter"}
            and ids <= view.head.content().voters.keys()
            and self._has_reported(view)
            and Keystore(self.directory, self.cluster_id, self.id).on_disk() == {view.active.number}
        )
        if not is_done:
            self._reconciler.wake()
        return is_done

    def has_reported(self) -> bool:
        """True if the cluster knows the features and migrations of this node's program."""
        return self._has_reported(self.query("cluster", ClusterView.read))

    def _has_reported(self, view: ClusterView) -> bool:
        return view.reported.get(self.id, []) == reportable(view, self._features)


def _position(replica: Replica) -> Position:
    journal = replica.journal
    indexes = frozenset({journal.last[1], journal.durable_index, replica.engine.applied})
    return Position(replica.engine.leader, journal.voters(), frozenset({replica.me, *replica.guard.linked}), indexes)
