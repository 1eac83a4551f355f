"""Which members bulk work waits for, with real nodes. tests/config/test_uploads.py has the sizes of its steps."""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.config import uploads
from raftcluster.internal import limits
from raftcluster.mail.greylist.lists import api as lists_api
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.steady_leader import steady_leader

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

FOREVER = 3600.0


@pytest.fixture(scope="module")
def cluster(real_nodes: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three voters and an observer, which is node 3."""
    with Cluster(tmp_path_factory.mktemp("pace"), 4) as cluster:
        cluster[0].members.set_role(cluster[3].name, "observer", deadline=SECONDS)
        eventually(cluster.settled, SECONDS)
        yield cluster


@pytest.fixture(autouse=True)
def endless_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a wait for a frozen member last until it thaws, so that the tests need not measure time."""
    monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", FOREVER)
    monkeypatch.setattr(uploads, "PEERS_SECONDS", FOREVER)
    monkeypatch.setattr(lists_api, "PEERS_SECONDS", FOREVER)
    monkeypatch.setitem(lists_api.ListsBackend.put_part.__kwdefaults__, "deadline", FOREVER)


@pytest.fixture(autouse=True)
def fixed_roles(cluster: Cluster, endless_waits: None) -> Iterator[None]:
    """Keep the leader that a test has looked up in office until the test ends."""
    with steady_leader(list(cluster)):
        yield


@contextmanager
def frozen(node: Node) -> Iterator[None]:
    """Stop the node's tick thread. Fails if the block ends only after the node has thawed by itself."""
    is_frozen, is_over, has_timed_out = threading.Event(), threading.Event(), threading.Event()

    def freeze() -> None:
        is_frozen.set()
        if not is_over.wait(SECONDS / 2):
            has_timed_out.set()

    node._runtime.post(freeze)
    assert is_frozen.wait(SECONDS)
    try:
        yield
    finally:
        is_over.set()
    assert not has_timed_out.is_set(), f"the call has waited for {node.name}"


def alter_links(monkeypatch: pytest.MonkeyPatch, node: Node, *members: Node, **fields: object) -> None:
    """Let `node` see these fields in its links to the `members`."""
    links = node._mesh.links
    ids = {each.id for each in members}

    def altered():
        return {peer: replace(link, **fields) if peer in ids else link for peer, link in links().items()}

    monkeypatch.setattr(node._mesh, "links", altered)


def add_latency(monkeypatch: pytest.MonkeyPatch, node: Node, *far: Node) -> None:
    alter_links(monkeypatch, node, *far, distance=0.03, line_round_trip=0.03)


def leader_and_follower(cluster: Cluster) -> tuple[Node, Node]:
    leader = cluster.leader()
    return cluster[leader], cluster[(leader + 1) % 3]


def upload(node: Node) -> None:
    value = os.urandom(200_000)
    node.config.set("table", value)
    assert node.config.get("table") == value


def load_list(node: Node, folder: Path) -> None:
    path = folder / "clients.txt"
    path.write_text("".join(f"{os.urandom(6).hex()}.example\n" for _ in range(1000)))
    node.greylist.lists.load(path, about="client", sync=True)
    assert [file["entries"] for file in node.greylist.lists.files()] == [1000]


def record_verbs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that receives the verbs of the commands that uploads send from now on."""
    verbs: list[str] = []
    propose = uploads.Upload._propose

    def record(upload: uploads.Upload, command: list[Any]) -> None:
        verbs.append(command[0])
        propose(upload, command)

    monkeypatch.setattr(uploads.Upload, "_propose", record)
    return verbs


def test_uploads_and_imports_do_not_wait_for_a_distant_observer(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    leader, _ = leader_and_follower(cluster)
    add_latency(monkeypatch, leader, cluster[3])
    alter_links(monkeypatch, leader, *(cluster[number] for number in range(3)), line_round_trip=0.0)
    verbs = record_verbs(monkeypatch)
    with frozen(cluster[3]):
        upload(leader)
        load_list(leader, tmp_path)
        leader._runtime.wait_for_peers(FOREVER)
    assert set(verbs) == {"part"}


def test_peer_latency_is_readable_while_the_node_is_stalled(cluster: Cluster) -> None:
    observer = cluster[3]
    peers = backend_of(observer.config).peers
    with frozen(observer):
        assert peers.distance() >= 0


def test_upload_from_a_distant_observer_uses_small_chunks(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    observer = cluster[3]
    add_latency(monkeypatch, observer, cluster[0], cluster[1], cluster[2])
    verbs = record_verbs(monkeypatch)
    upload(observer)
    assert "piece" in verbs


@pytest.mark.parametrize("is_distant", [False, True])
def test_uploads_and_imports_do_not_wait_for_a_frozen_follower(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_distant: bool
) -> None:
    leader, follower = leader_and_follower(cluster)
    if is_distant:
        add_latency(monkeypatch, leader, follower)
    with frozen(follower):
        upload(leader)
        load_list(leader, tmp_path)


def test_leader_waits_for_a_slow_but_responsive_voter(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pings to the follower are held up, as on a full line, while its acknowledgements keep arriving."""
    leader, follower = leader_and_follower(cluster)
    add_latency(monkeypatch, leader, follower)
    link = leader._mesh._links[follower.id]
    probes: list[float] = []
    with ThreadPoolExecutor(1) as pool, monkeypatch.context() as full_line:
        full_line.setattr(link, "probe", lambda since: probes.append(since))
        waiting = pool.submit(leader._runtime.wait_for_lines, FOREVER)
        eventually(lambda: len(probes) > 20 or waiting.done(), SECONDS)
        assert not waiting.done()
