"""A node of a test's cluster. It can be killed, and it shows whether it has work left."""

from __future__ import annotations

from collections.abc import Mapping, Set
from pathlib import Path
from typing import Any, NamedTuple

from raftcluster.assembly.node import Node
from raftcluster.consensus.replica import Replica
from raftcluster.membership.features import reportable
from raftcluster.membership.keystore import Keystore
from raftcluster.membership.tables import ClusterView
from raftcluster.node.surroundings import Surroundings
from raftcluster.transport.certificates import Minted, issue


def sign_in_process(cluster_id: str, generation: int, requests: Mapping[str, bytes], manifest: bytes) -> Minted:
    """Issue certificates in this process, as a `Signer`.

    A real node keeps the root key in a child process, which would be half the cost of a new cluster. The root key of a
    test is no secret.
    """
    return issue(cluster_id, generation, requests, manifest)


class Position(NamedTuple):
    """A node's place in the cluster at one moment. Nodes are named by their ids."""

    leader: str | None
    voters: frozenset[str]
    reached: frozenset[str]
    """This node, and the nodes whose links it uses."""
    indexes: frozenset[int]
    """The indexes of the last entry, the last durable entry and the last applied entry. An idle node has only one."""


class ControlledNode(Node):
    """A `Node` that a `Cluster` can kill and look into. Any thread but the tick thread may call its methods."""

    def __init__(self, path: Path, surroundings: Surroundings, *, ready_seconds: float = 0, **settings: Any) -> None:
        """Open the node as `Node.open` does, with the cluster's control over its time and its links."""
        self._surroundings = surroundings
        super().__init__(path, **settings)
        self._wait_until_open(ready_seconds)

    def kill(self) -> None:
        """End the node as if its process were killed, without a hand-over, a last checkpoint or an event."""
        with self._closing:
            if not self._closed:
                self._closed = True
                self._runtime.stop(flush_seconds=0)
                self._undo.close()

    def position(self) -> Position:
        """Return the node's present place in the cluster. If the node has stopped, this raises its error."""
        return self._runtime.call(_position)

    def is_reconciled(self, ids: Set[str]) -> bool:
        """Return whether this node has no membership work left for the members `ids`.

        That is so if they all vote or observe, no new generation of certificates is under way, and this node has
        reported its program and holds only the keys that are in force. Otherwise this wakes the reconciler, to spare
        its interval.
        """
        view = self.query("cluster", ClusterView.read)
        voters = ids - {each.node_id for each in view.live().values() if each.role == "observer"}
        is_done = (
            view.active is not None
            and view.head is not None
            and not (view.pending or view.amendment or view.certified_removed())
            and voters <= {each.node_id for each in view.live().values() if each.role == "voter"}
            and voters <= view.head.content().voters.keys()
            and self._has_reported(view)
            and Keystore(self.directory, self.cluster_id, self.id).on_disk() == {view.active.number}
        )
        if not is_done:
            self._membership.reconciler.wake()
        return is_done

    def has_reported(self) -> bool:
        """Return whether the cluster knows the features and migrations of this node's program."""
        return self._has_reported(self.query("cluster", ClusterView.read))

    def _has_reported(self, view: ClusterView) -> bool:
        return view.reported.get(self.id, []) == reportable(view, self._features, self._machines.default_features)


def _position(replica: Replica) -> Position:
    journal = replica.journal
    indexes = frozenset({journal.last[1], journal.durable_index, replica.engine.applied})
    return Position(replica.engine.leader, journal.voters(), frozenset({replica.me, *replica.guard.linked}), indexes)
