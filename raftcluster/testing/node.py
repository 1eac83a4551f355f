"""The node and the service of test clusters, which can be killed and can report whether they have pending work."""

from collections.abc import Callable, Mapping, Sequence, Set
from pathlib import Path
from typing import Any, NamedTuple

from raftcluster.assembly.node import Node
from raftcluster.assembly.service import Service
from raftcluster.consensus.replica import Replica
from raftcluster.extension import Extension
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.machine import StateMachine
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.migration import Migration
from raftcluster.node.surroundings import Surroundings
from raftcluster.testing.recording import NodeRecorder
from raftcluster.transport.certificates import Minted, issue


def sign_in_process(cluster_id: str, generation: int, requests: Mapping[str, bytes], manifest: bytes) -> Minted:
    """A `Signer` that issues certificates in the current process.

    A real node keeps the root key in a child process. In a test, that process would account for half the cost of
    creating a cluster, and the root key does not need to be kept secret.
    """
    return issue(cluster_id, generation, requests, manifest)


class Position(NamedTuple):
    """A node's Raft state and connectivity at one point in time. Nodes are identified by id."""

    leader: str | None
    voters: frozenset[str]
    reached: frozenset[str]
    """This node and the peers with which it has a usable link."""
    indexes: frozenset[int]
    """The set of the node's last, last durable and last applied log indexes. On an idle node, all three are equal."""


class RecordedMachineSet(MachineSet):
    """A node's state machines, of which those of the application report their calls to `recorder`."""

    def __init__(
        self, recorder: NodeRecorder, embedders: Sequence[StateMachine | Migration], extensions: Sequence[Extension]
    ) -> None:
        super().__init__(embedders, extensions)
        self._recorder = recorder

    def _wrap(self, machine: StateMachine) -> StateMachine:
        return super()._wrap(self._recorder.wrap(machine))


class ControlledNode(Node):
    """A `Node` that a `Cluster` can kill and inspect. Usable from any thread except the tick thread."""

    def __init__(self, path: Path, surroundings: Surroundings, *, ready_seconds: float = 0, **settings: Any) -> None:
        """Open the node like `Node.open`, with its cluster time and links controlled by `surroundings`."""
        self._surroundings = surroundings
        super().__init__(path, **settings)
        self._wait_until_open(ready_seconds)

    def kill(self) -> None:
        """Stop the node as if its process had been killed: no leadership transfer, final checkpoint or event."""
        with self._closing:
            if not self._closed:
                self._closed = True
                self._runtime.stop(flush_seconds=0)
                self._undo.close()

    def recheck_links(self) -> None:
        """Drop the links that the cluster has cut, and dial the missing ones at once."""
        self._mesh.recheck()

    def linked_peers(self) -> list[str]:
        """Return the ids of the members to which the node has a link."""
        return list(self._mesh.links())

    def extension_machines(self) -> list[StateMachine | Migration]:
        """Return the state machines of the node's extensions."""
        return [machine for extension in self._extensions for machine in extension.machines]

    def position(self) -> Position:
        """Return the node's current `Position`. If the node has stopped, raise its error."""
        return self._runtime.call(_position)

    def is_reconciled(self, ids: Set[str]) -> bool:
        """Return whether this node has no membership changes pending for the members `ids`.

        That is the case if each of them is a voter or an observer, no new certificate generation is in progress, and
        this node has reported its features and holds only the active generation's keys. Otherwise, also wake the
        membership reconciler, so that the test need not wait for its next run.
        """
        view = self.query("cluster", ClusterView.read, consistency="local")
        voters = ids - {each.node_id for each in view.live().values() if each.role == "observer"}
        is_done = (
            view.active is not None
            and view.head is not None
            and not (view.pending or view.amendment or view.certified_removed())
            and voters <= {each.node_id for each in view.live().values() if each.role == "voter"}
            and voters <= view.head.content().voters.keys()
            and self._has_reported(view)
            and Keystore(self._directory, self.cluster_id, self.id).on_disk() == {view.active.number}
        )
        if not is_done:
            self._membership.reconciler.wake()
        return is_done

    def has_reported(self) -> bool:
        """Return whether the cluster knows the features and migrations of this node's application."""
        return self._has_reported(self.query("cluster", ClusterView.read, consistency="local"))

    def _has_reported(self, view: ClusterView) -> bool:
        return view.reported.get(self.id, []) == self._features


class ControlledService(Service):
    """The `Service` of a standalone host, whose nodes a `Cluster` opens."""

    def __init__(self, path: Path, open_node: Callable[..., ControlledNode], **settings: Any) -> None:
        super().__init__(path, **settings)
        self._open = open_node

    @property
    def is_changing(self) -> bool:
        """True while the host is losing its cluster, or restarting its node."""
        return self._handover.is_changing

    def end(self, how: Callable[[ControlledNode], None]) -> None:
        """Let a step finish, and stop the service. Unless `how` is `ControlledNode.close`, it first ends the node."""
        assert self._restarter is not None
        self._restarter.close()
        if how is not ControlledNode.close:
            assert isinstance(self.node, ControlledNode)
            how(self.node)
        self.__exit__(None, None, None)


def _position(replica: Replica) -> Position:
    journal = replica.journal
    indexes = frozenset({journal.last[1], journal.durable_index, replica.engine.applied})
    return Position(replica.engine.leader, journal.voters(), frozenset({replica.me, *replica.guard.linked}), indexes)
