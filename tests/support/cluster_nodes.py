"""Nodes that run only the membership layer, with real directories, certificates, TLS and links.

`FakeRaft` replaces Raft: every proposal is applied immediately, and all nodes read the same tables.
"""

import copy
import threading
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from raftcluster.errors import Unavailable
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.membership.api import Tokens
from raftcluster.membership.joining.creation import init
from raftcluster.membership.reconciliation.reconciler import Reconciler, VoterStatus
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.handshake import JOIN
from raftcluster.transport.ports import Address, Down, Up
from tests.support.helpers import eventually, free_ports
from tests.support.local_host import LocalHost
from tests.support.membership_parts import make_admission, make_certs, make_members
from tests.support.meshes import make_mesh

SCHEMA = {"cluster": 1}
PRODUCT = "mta/1.0"


class FakeRaft(LocalHost):
    """The shared log, with the current leader and the set of voters."""

    def __init__(self) -> None:
        super().__init__([ClusterMachine()])
        self.leading = ""
        self.seats: set[str] = set()
        self.commands: list[Any] = []

    def propose(self, machine: str, command: Any, **options: Any) -> Any:
        self.commands.append(command)
        return super().propose(machine, command, **options)


class FakeRaftHost(LocalHost):
    """One node's interface to the shared `FakeRaft`."""

    def __init__(self, engine: FakeRaft, node_id: str) -> None:
        self.engine = engine
        self.id = node_id
        self.lagging = False
        """While this is true, no learner catches up."""
        self.name = f"{node_id[:8]}.example.org"
        self.propose = engine.propose  # type: ignore[method-assign]
        self.query = engine.query  # type: ignore[method-assign]
        self.on_apply = engine.on_apply  # type: ignore[method-assign]

    def freeze(self, linked: Callable[[], bool]) -> None:
        """Simulate isolation: while `linked()` is false, reads see the tables as they are now, and proposals fail."""
        old = copy.deepcopy(self.engine.tables["cluster"])

        def query(machine: str, read: Callable[[Any, int], Any], **options: Any) -> Any:
            return self.engine.query(machine, read, **options) if linked() else read(old, self.engine.now)

        def propose(machine: str, command: Any, **options: Any) -> Any:
            if not linked():
                raise Unavailable("nobody who leads is linked")
            return self.engine.propose(machine, command, **options)

        self.query = query  # type: ignore[method-assign]
        self.propose = propose  # type: ignore[method-assign]

    def status(self, learners: Collection[str]) -> VoterStatus:
        leading = self.engine.leading
        return VoterStatus(
            leading == self.id, bool(leading), frozenset(self.engine.seats), False, self._caught_up(learners)
        )

    def _caught_up(self, learners: Collection[str]) -> frozenset[str]:
        return frozenset() if self.lagging else frozenset(learners)

    def add_voter(self, node_id: str) -> None:
        self.engine.seats.add(node_id)

    def remove_voter(self, node_id: str) -> None:
        self.engine.seats.discard(node_id)

    def transfer_leadership(self) -> None:
        self.engine.leading = next(each for each in sorted(self.engine.seats) if each != self.id)


class MembershipNode:
    """A started node, polled by a thread of its own."""

    def __init__(self, path: Path, engine: FakeRaft, clock_skew_s: float = 0.0) -> None:
        self.path, self.engine = path, engine
        self.directory = DataDirectory.open(path)
        node = self.directory.read_node()
        self.id, self.cluster_id = node["node_id"], node["cluster_id"]
        self.keystore = Keystore(self.directory, self.cluster_id, self.id)
        self.host = FakeRaftHost(engine, self.id)
        trust = self.keystore.trust()
        identity, roots = self.keystore.identity(trust.presented), self.keystore.roots(trust.trusted)
        self.admission = make_admission(self.host, lambda: time.time() + clock_skew_s)
        self.about = about = {"product": node["product"], "schema": SCHEMA}
        self.mesh = make_mesh(identity, roots, tuple(node["listen"]), about)
        self.destroyed = threading.Event()
        self.removed = threading.Event()
        self.recorder = Recorder(EventLog(self.directory.events), node, SystemLog(None, None))
        self.destruction_recorder = DestructionRecorder(
            self.directory, self.keystore, self.id, self.recorder, sync=lambda: None
        )
        self.reconciler = self._reconciler()
        self.ups: list[str] = []
        self.downs: list[Down] = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._poll, daemon=True)

    def start(self) -> MembershipNode:
        self.mesh.start({JOIN: self.admission.join})
        self._thread.start()
        self.reconciler.start()
        return self

    def stop(self) -> None:
        self.reconciler.close()
        self._stopped.set()
        self.mesh.wake()
        self._thread.join()
        self.mesh.close()
        self.directory.close()

    def reconcile_again(self) -> None:
        """Replace the reconciler, as a restart would."""
        self.reconciler.close()
        self.reconciler = self._reconciler()
        self.reconciler.start()

    def _reconciler(self) -> Reconciler:
        return Reconciler(
            self.host, self.directory, self.keystore, self.mesh, self.host,
            destruction_recorder=self.destruction_recorder, on_destroyed=self.destroyed.set,
            on_removed=self.removed.set, hello=self.about, interval_s=0.1,
            prepare_report=lambda: True, on_renamed=lambda name: None,
        )  # fmt: skip

    def _poll(self) -> None:
        while not self._stopped.is_set():
            for event in self.mesh.poll(0.05):
                if isinstance(event, Up):
                    self.ups.append(event.peer)
                elif isinstance(event, Down):
                    self.downs.append(event)


def port() -> int:
    """A port that is free now."""
    return free_ports(1)[0]


class MembershipCluster:
    """A founder, and the nodes that join it. The caller must close it."""

    def __init__(
        self, folder: Path, clock_skew_s: float = 0.0, *, address: Address | None = None, **options: Any
    ) -> None:
        self.folder = folder
        self.engine = FakeRaft()
        self.nodes: list[MembershipNode] = []
        self.address: Address = address or ("127.0.0.1", port())
        path = folder / "mx1"
        init(path, "mx1.example.org", self.address, self.address, PRODUCT, cluster="mail", **options)
        founder = self.add(path, clock_skew_s)
        self.engine.leading = founder.id
        self.engine.seats = {founder.id}
        founder.start()
        self.members, self.tokens = make_members(founder.host), Tokens(founder.host)
        self.certs = make_certs(founder.host, path, founder.admission, SCHEMA)
        try:
            eventually(lambda: self.view().info is not None, what=f"the genesis: {founder.reconciler.alarms()}")
        except BaseException:
            self.close()
            raise

    def add(self, path: Path, clock_skew_s: float = 0.0) -> MembershipNode:
        self.nodes.append(MembershipNode(path, self.engine, clock_skew_s))
        return self.nodes[-1]

    def view(self) -> ClusterView:
        return self.engine.query("cluster", ClusterView.read)

    def settled(self, number: int) -> bool:
        """Return whether all nodes present and trust only generation `number`, and are fully linked with it."""
        view = self.view()
        if view.pending is not None or view.active is None or view.active.number != number:
            return False
        for node in self.nodes:
            links = node.mesh.links()
            if node.keystore.trust().trusted != (number,) or node.keystore.on_disk() != {number}:
                return False
            if len(links) != len(self.nodes) - 1 or {info.generation for info in links.values()} - {number}:
                return False
        return True

    def close(self) -> None:
        for node in self.nodes:
            node.stop()
