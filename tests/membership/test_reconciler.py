"""The reconciler repeats a step that has failed half-way, or has lost a race."""

import errno
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from raftcluster.assembly.node import Node
from raftcluster.errors import StorageFull, Unavailable
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.membership.joining.creation import init
from raftcluster.membership.reconciliation import reconciler
from raftcluster.membership.reconciliation.actions import StopRemoved
from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.certificates import make_request, new_key, request_hash
from raftcluster.transport.ports import Identity, LinkInfo, Links, Peer
from tests.support.cluster_nodes import PRODUCT, FakeRaft, FakeRaftHost
from tests.support.helpers import no_more_threads

ABOUT = {"product": PRODUCT, "schema": {"cluster": 1}}


class RecordedLinks:
    """Links that record how the reconciler configures them."""

    def __init__(self) -> None:
        self.peers: set[str] = set()
        self.generation = 1
        self.trusted = 1
        self.outcomes: list[Exception | None] = []
        """The outcomes of the next calls: an exception to raise, or None for success."""

    def configure(self, peers: Mapping[str, Peer]) -> None:
        self._fail()
        self.peers = set(peers)

    def use(self, identity: Identity, roots: Sequence[bytes]) -> None:
        self._fail()
        self.generation, self.trusted = identity.generation, len(roots)

    def describe(self, about: Mapping[str, object]) -> None: ...
    def take_caller(self) -> None: ...
    def set_unhurried(self, peers: Collection[str]) -> None: ...

    def relink(self, peers: Collection[str]) -> None: ...

    def links(self) -> dict[str, LinkInfo]:
        return {}

    def _fail(self) -> None:
        if self.outcomes and (error := self.outcomes.pop(0)) is not None:
            raise error


class Founder:
    """A founder whose reconciler is stepped by the test."""

    def __init__(self, path: Path) -> None:
        where = ("127.0.0.1", 9777)
        init(path, "mx1.example.org", where, where, PRODUCT, cluster="mail")
        self.directory = DataDirectory.open(path)
        node = self.directory.read_node()
        self.engine = FakeRaft()
        self.host = FakeRaftHost(self.engine, node["node_id"])
        self.engine.leading, self.engine.seats = self.host.id, {self.host.id}
        self.keystore = Keystore(self.directory, node["cluster_id"], self.host.id)
        recorder = Recorder(EventLog(self.directory.events), node, SystemLog(None, None))
        self.links = RecordedLinks()
        self.reconciler = Reconciler(
            self.host,
            self.directory,
            self.keystore,
            cast(Links, self.links),
            self.host,
            destruction_recorder=DestructionRecorder(
                self.directory, self.keystore, self.host.id, recorder, sync=lambda: None
            ),
            on_destroyed=lambda: self.end("destroyed"),
            on_removed=lambda: self.end("removed"),
            hello=ABOUT,
            prepare_report=lambda: True,
            on_renamed=lambda name: None,
        )
        self.ended: list[str] = []
        self.problem: Exception | None = None
        self.step_until(lambda: self.view().active is not None)

    def end(self, why: str) -> None:
        """Record a request to stop the node. If `problem` is set, raise it once instead."""
        problem, self.problem = self.problem, None
        if problem is not None:
            raise problem
        self.ended.append(why)

    def view(self) -> ClusterView:
        return self.engine.query("cluster", ClusterView.read)

    def step_until(self, condition: Callable[[], object]) -> None:
        """Step the reconciler until the condition holds."""
        for _ in range(50):
            if condition():
                return
            self.reconciler.step()
        raise AssertionError(f"not so after 50 steps: {self.reconciler.alarms()}")

    def admit(self, node: str) -> None:
        """Admit a host and issue its certificate, so that the next step adds it as a peer."""
        self.engine.propose("cluster", ["invite", "t2", b"k" * 32, node, 60, []])
        request = make_request(new_key(), node)
        joiner = [node, node, "192.0.2.2", 9777, PRODUCT, 1, "standalone", "t2", request_hash(request), request]
        self.engine.propose("cluster", ["begin", "x", joiner])
        self.step_until(lambda: node in self.view().live() and self.view().live()[node].pins)


@pytest.fixture
def founder(tmp_path: Path) -> Iterator[Founder]:
    made = Founder(tmp_path / "mx1")
    yield made
    made.directory.close()


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> list[Exception | None]:
    """Outcomes of the next writes of trust.json."""
    outcomes, write = list[Exception | None](), DataDirectory.write

    def failing_write(directory: DataDirectory, file: str, data: bytes) -> None:
        if file == "certificates/trust.json" and outcomes and (error := outcomes.pop(0)) is not None:
            raise error
        write(directory, file, data)

    monkeypatch.setattr(DataDirectory, "write", failing_write)
    return outcomes


@pytest.mark.slow
def test_failed_peer_list_write_is_retried(founder: Founder, disk: list[Exception | None]) -> None:
    """A failed write must not count as done until the tables change again."""
    founder.admit("mx2")
    disk.append(StorageFull("no space"))
    with pytest.raises(StorageFull):
        founder.reconciler.step()
    assert founder.links.peers == set()
    founder.reconciler.step()
    assert founder.links.peers == {"mx2"}
    assert set(founder.keystore.trust().peers) == {"mx2"}


@pytest.mark.slow
def test_promotion_during_the_minting_raises_no_alarm(founder: Founder, monkeypatch: pytest.MonkeyPatch) -> None:
    """The manifest names the voters, so the one that was minted before the promotion is refused."""
    propose = partial(founder.engine.propose, "cluster")
    founder.host.lagging = True
    founder.admit("mx2")
    propose(["trusted", 2, "mx2", []])
    founder.step_until(lambda: founder.view().pending.phase != "trust")
    propose(["switched", 2, "mx2"])
    founder.step_until(lambda: founder.view().pending is None)

    def promote_at(failpoint: str) -> None:
        if failpoint == "mint.after":
            propose(["promoted", "mx2"])

    monkeypatch.setattr(reconciler.failpoints, "reach", promote_at)
    propose(["rotate", "x", [], False])
    propose(["csr", 3, "mx2", make_request(new_key(), "mx2")])
    founder.step_until(lambda: founder.view().live()["mx2"].role == "voter")
    assert founder.engine.commands[-1][0] == "minted"
    assert not founder.view().pending.root
    assert not founder.reconciler.alarms()

    founder.reconciler.step()
    assert founder.view().pending.root


@pytest.mark.slow
def test_failed_connection_setup_is_retried(founder: Founder) -> None:
    founder.admit("mx2")
    founder.links.outcomes.append(Unavailable("no more threads"))
    with pytest.raises(Unavailable):
        founder.reconciler.step()
    assert founder.links.peers == set()
    founder.reconciler.step()
    assert founder.links.peers == {"mx2"}


@pytest.mark.slow
@pytest.mark.parametrize("where", ["disk", "links"])
@pytest.mark.parametrize("before", range(3), ids=["both roots", "its certificate", "its root alone"])
def test_switching_to_a_new_certificate_is_retried_after_an_io_error(
    founder: Founder, disk: list[Exception | None], where: str, before: int
) -> None:
    """Otherwise the old root would stay in force until the next start, or trust.json would name a deleted one."""
    outcomes = disk if where == "disk" else founder.links.outcomes
    outcomes += [*[None] * before, OSError(errno.EMFILE, "Too many open files")]
    founder.engine.propose("cluster", ["rotate", "g2", [], False])
    founder.step_until(lambda: not outcomes)
    for _ in range(20):
        founder.reconciler.step()
        view, kept = founder.view(), founder.keystore.trust()
        assert (kept.presented, len(kept.trusted)) == (founder.links.generation, founder.links.trusted)
        if view.pending is not None:
            assert len(kept.trusted) == 2 or founder.host.id not in view.pending.trusted
            assert kept.presented == 2 or founder.host.id not in view.pending.switched
    assert founder.view().pending is None
    assert founder.keystore.on_disk() == {2}
    assert (founder.links.generation, founder.links.trusted) == (2, 1)


@pytest.mark.slow
@pytest.mark.parametrize("problem", [StorageFull("no space"), Unavailable("no more threads")])
@pytest.mark.parametrize("why", ["removed", "destroyed"])
def test_shutdown_is_retried_after_an_error(
    founder: Founder, why: str, problem: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the node would go on after its removal, or after the cluster's destruction."""
    if why == "removed":
        monkeypatch.setattr(reconciler, "decide", lambda view, local: [StopRemoved()])
    else:
        founder.engine.propose("cluster", ["destroy", "e1", "mail", False, "moved", False])
    founder.problem = problem
    founder.step_until(lambda: founder.problem is None)
    assert founder.ended == []
    founder.step_until(lambda: founder.ended)
    founder.reconciler.step()
    assert founder.ended == [why]


def test_teardown_raises_unavailable_if_no_thread_can_start(tmp_path: Path) -> None:
    node = Node.__new__(Node)
    node._directory = SimpleNamespace(path=tmp_path)
    with no_more_threads(), pytest.raises(Unavailable, match="new thread"):
        node._on_destroyed()
