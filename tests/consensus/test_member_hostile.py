"""A hostile member with a valid certificate gets no more than a member's rights from two real nodes.

The third node of a cluster is stopped; the test connects to the others with what is in its directory.
"""

import contextlib
import logging
import re
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from raftcluster import Node, codec
from raftcluster.consensus.messages import TERM_LEAP
from raftcluster.consensus.ports import Timing
from raftcluster.consensus.receipts import Evidence
from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.internal import limits
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.link import Link
from raftcluster.transport.ports import Identity
from tests.support.clusters import Cluster
from tests.support.helpers import eventually
from tests.support.meshes import PATIENCE_SECONDS, Client, client, context
from tests.support.steady_leader import steady_leader

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LAST = 2**62 - 1
MIB = 1024 * 1024

PATIENT = Timing(election_min=4.0, election_max=6.0, check_quorum=6.0)
"""Timeouts that allow for two nodes and a flooding attacker in one interpreter."""


class AttackedCluster:
    """Two running nodes, and the certificate of the third. That one has the greatest id, so it dials both."""

    def __init__(self, folder: Path, cluster: Cluster) -> None:
        self.folder, self.cluster = folder, cluster
        self.count = 0
        number = max(cluster.nodes, key=lambda each: cluster.nodes[each].id)
        self.attacker = cluster.nodes[number].id
        cluster.stop(number)
        self.nodes: list[Node] = list(cluster.nodes.values())
        self.identity = self._identity(cluster.path(number))
        self.assert_healthy()

    def _identity(self, path: Path) -> Identity:
        with DataDirectory.open(path) as directory:
            metadata = directory.read_node()
            keystore = Keystore(directory, metadata["cluster_id"], metadata["node_id"])
            return keystore.identity(keystore.trust().presented)

    @property
    def leader(self) -> Node:
        """The current leader."""
        return self.cluster.nodes[self.cluster.leader()]

    @property
    def follower(self) -> Node:
        """The running node that does not lead."""
        leader = self.leader
        return next(node for node in self.nodes if node is not leader)

    def term(self) -> int:
        """Return the leader's term."""
        return self.leader._replica.engine.term

    @contextlib.contextmanager
    def linked(self, node: Node) -> Iterator[Client]:
        """Connect to `node` as the attacker."""
        with client(node._mesh.address, context(self.folder, self.identity)) as attacker:
            attacker.sock.settimeout(PATIENCE_SECONDS)
            attacker.send(node._mesh._trust.hello("raft") | {"messages": []})
            assert "refused" not in attacker.receive()
            # A node ignores a peer's Raft messages until that peer has sent its evidence.
            evidence = Evidence().to_value()
            attacker.send({"type": "evidence", "term": 0, "evidence": evidence, "digests": [], "checked": True})
            eventually(lambda: self.attacker in node._mesh.links(), what="the enemy is linked")
            yield attacker

    def assert_healthy(self) -> None:
        """Assert that both nodes run, accept a write, and see each other's."""
        self.count += 1
        for node in self.nodes:
            key = f"well/{self.count}-{node.name}"
            eventually(lambda n=node, k=key: self._set(n, k), 90, "a change is taken")  # type: ignore[misc]
            for other in self.nodes:
                eventually(lambda n=other, k=key: self._get(n, k) == self.count, 90, "it is everywhere")  # type: ignore[misc]
            assert node.failure is None

    def _set(self, node: Node, key: str) -> bool:
        with contextlib.suppress(Unavailable, OutcomeUnknown):
            node.config.set(key, self.count, reason="still well", deadline=60.0)
            return True
        return False

    def _get(self, node: Node, key: str) -> Any:
        with contextlib.suppress(Unavailable):
            return node.config.get(key, consistency="linearizable")
        return None


@pytest.fixture(scope="module")
def attacked(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AttackedCluster]:
    folder = tmp_path_factory.mktemp("siege")
    with pytest.MonkeyPatch.context() as patch, Cluster(folder, 3, timing=PATIENT) as cluster:
        patch.setattr(limits, "LINK_IDLE_SECONDS", PATIENCE_SECONDS)
        yield AttackedCluster(folder, cluster)


@pytest.fixture
def no_leader_timeouts(attacked: AttackedCluster) -> Iterator[None]:
    """Ensure that only the attacker's messages can change the term, however slow the machine is."""
    with steady_leader(attacked.nodes):
        yield


def wait_until_closed(attacker: Client) -> bool:
    """Read until the other side closes the connection, and then return True."""
    try:
        while True:
            attacker.receive()
    except EOFError, ConnectionError:
        return True


def applied_index(node: Node) -> int:
    """The same number as in `Node.status`, which is too expensive to call for each message."""
    return node._replica.engine.applied


def append(**fields: Any) -> dict[str, Any]:
    return {"type": "append_entries", "commit_index": 0, "seq": 1, "entries": [], **fields}


Forgery = Callable[[int, int], dict[str, Any]]
"""Builds a message from the term and the last index."""

INVALID: dict[str, Forgery] = {
    "a type that there is not": lambda term, last: {"type": "shutdown"},
    "no type": lambda term, last: {"term": term},
    "a second hello": lambda term, last: {"protocol": 1, "oldest": 1, "cluster": "c", "product": "p", "kind": "raft"},
    "a field too many": lambda term, last: {"type": "term", "term": term, "more": 1},
    "a term that is text": lambda term, last: {"type": "term", "term": "7"},
    "the last term of all": lambda term, last: {"type": "term", "term": LAST},
    "a term beyond reach": lambda term, last: (
        {"type": "request_vote", "last_log_index": LAST, "last_log_term": LAST} | {"term": term + TERM_LEAP + 1}
    ),
    "to lead, too": lambda term, last: append(term=term, prevLogIdx=last, prevLogTerm=term),
    "to lead, too, and all is committed": lambda term, last: append(
        term=term, prevLogIdx=last, prevLogTerm=term, commit_index=LAST
    ),
    "an entry of a later term": lambda term, last: append(
        term=term, prevLogIdx=last, prevLogTerm=term, entries=[[b"\x01", last + 1, term + 5]]
    ),
    "an entry far ahead": lambda term, last: append(
        term=term, prevLogIdx=last, prevLogTerm=term, entries=[[b"\x01", last + 9, term]]
    ),
    "a snapshot of another leader": lambda term, last: append(term=term, offer=[LAST, term]),
    "an end of time": lambda term, last: append(term=term, prevLogIdx=last, prevLogTerm=term, time=2.0**60),
    "operations that are too short for any": lambda term, last: {"type": "forward", "operations": [b"", b"x"]},
    "an acknowledgement before all": lambda term, last: (
        {"type": "next_node_idx", "term": term, "next_node_idx": -1} | {"reset": False, "success": True}
    ),
}


@pytest.mark.parametrize("name", INVALID)
@pytest.mark.usefixtures("no_leader_timeouts")
def test_invalid_message_closes_the_connection_and_leaves_the_cluster_healthy(
    attacked: AttackedCluster, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftcluster")
    term = attacked.term()
    for node in attacked.nodes:
        last = applied_index(node)
        with attacked.linked(node) as attacker:
            attacker.send(INVALID[name](term, last))
            assert wait_until_closed(attacker)
        line = rf"link to {node._mesh.label(attacked.attacker)} is down: (unknown message|\w+: |term \d|entry \d)"
        eventually(lambda: re.search(line, caplog.text), what="the log names the peer and the reason")  # noqa: B023
        caplog.clear()
    assert attacked.term() == term
    attacked.assert_healthy()


HARMLESS: dict[str, Forgery] = {
    "votes": lambda term, last: {"type": "response_vote", "term": term},
    "votes of a term to come": lambda term, last: {"type": "response_vote", "term": term + 1},
    "a grant that nobody asked for": lambda term, last: {"type": "pre_vote_grant", "term": term + 1, "round": 1},
    "a request for votes while a leader is heard": lambda term, last: (
        {"type": "request_vote", "term": term + 1} | {"last_log_index": LAST, "last_log_term": term + 1}
    ),
    "a wish to be elected": lambda term, last: (
        {"type": "pre_vote", "term": term + 1, "index": LAST} | {"last_term": term + 1, "round": 1}
    ),
    "an order to campaign": lambda term, last: {"type": "timeout_now", "term": term},
    "an acknowledgement of what nobody wrote": lambda term, last: (
        {"type": "next_node_idx", "term": term}
        | {"next_node_idx": last + 10**6, "reset": False, "success": True, "seq": LAST}
    ),
    "a reset to nothing": lambda term, last: (
        {"type": "next_node_idx", "term": term, "next_node_idx": 0} | {"reset": True, "success": False, "seq": LAST}
    ),
    "an old term": lambda term, last: append(term=0, prevLogIdx=1, prevLogTerm=0),
    "the index of a read that nobody asked for": lambda term, last: {"type": "read_at", "number": 1, "index": 1},
    "an answer to a probe that was never sent": lambda term, last: {"type": "read_ack", "term": term, "number": LAST},
    "operations that are none": lambda term, last: {"type": "forward", "operations": [b"\xc1" * 24, b"x" * 999]},
}


@pytest.mark.parametrize("name", HARMLESS)
@pytest.mark.usefixtures("no_leader_timeouts")
def test_unsolicited_or_stale_message_has_no_effect(attacked: AttackedCluster, name: str) -> None:
    term = attacked.term()
    for node in attacked.nodes:
        with attacked.linked(node) as attacker:
            for _ in range(50):
                attacker.send(HARMLESS[name](term, applied_index(node)))
            attacked.assert_healthy()
    assert attacked.term() == term, "nobody was deposed"


@pytest.mark.usefixtures("no_leader_timeouts")
def test_replayed_leader_messages_have_no_effect(attacked: AttackedCluster) -> None:
    term, leader, follower = attacked.term(), attacked.leader, attacked.follower
    heard: list[dict[str, Any]] = []
    with attacked.linked(leader) as attacker:
        while len(heard) < 20:
            value = attacker.receive()
            if isinstance(value, dict):
                heard.append(value)
    for message in heard:
        with attacked.linked(follower) as attacker, contextlib.suppress(OSError):
            for _ in range(3):
                attacker.send(message)
    attacked.assert_healthy()
    assert attacked.term() == term


def test_cluster_adopts_a_forged_higher_term_and_keeps_working(attacked: AttackedCluster) -> None:
    term = attacked.term()
    with attacked.linked(attacked.leader) as attacker:
        attacker.send({"type": "term", "term": term + TERM_LEAP})
        eventually(lambda: attacked.term() > term, what="the term is raised")
    attacked.assert_healthy()


# --- floods


FLOODS: dict[str, bytes] = {
    "messages that say nothing": codec.pack({"type": "term", "term": 0}),
    "reads": codec.pack({"type": "read_index", "number": 1}),
    "wishes to be elected": codec.pack({"type": "pre_vote", "term": 1, "index": 1, "last_term": 1, "round": 1}),
    "operations that are none": codec.pack({"type": "forward", "operations": [b"x" * 24] * 1_000}),
    "links' own pings": codec.pack([0, 1.5]),
    "large operations": codec.pack({"type": "forward", "operations": [b"y" * limits.OPERATION_BYTES]}),
}


def assert_withstands_flood(attacked: AttackedCluster, name: str) -> None:
    """Assert that both nodes accept writes, and the leader stays, while the attacker sends as fast as it can."""
    term, process = attacked.term(), psutil.Process()
    frame = struct.pack(">I", len(FLOODS[name])) + FLOODS[name]
    burst = frame * (200_000 // len(frame) + 1)
    stop, sent = threading.Event(), 0
    with attacked.linked(attacked.leader) as attacker:

        def flood() -> None:
            nonlocal sent
            with contextlib.suppress(OSError):
                while not stop.is_set():
                    attacker.sock.sendall(burst)
                    sent += len(burst)

        before = process.memory_info().rss
        flooding = threading.Thread(target=flood)
        flooding.start()
        try:
            eventually(lambda: sent > 2 * MIB, 60, "the flood has begun")
            for _ in range(3):
                attacked.assert_healthy()
            assert process.memory_info().rss - before < 150 * MIB
        finally:
            stop.set()
            with contextlib.suppress(OSError):  # it may have been closed already
                attacker.sock.shutdown(socket.SHUT_RDWR)
            flooding.join(60)
    assert attacked.term() == term


@contextlib.contextmanager
def busiest_turn(leader: Node, attacker: str) -> Iterator[Counter[str]]:
    """Record the most messages that one turn of `leader` reads from `attacker`, and the most probes that it sends."""
    most: Counter[str] = Counter()
    this_turn: Counter[str] = Counter()
    turn, handle, send = leader._runtime._turn, Link._handle, leader._replica.queries._send

    def count(work: str) -> None:
        this_turn[work] += 1
        most[work] = max(most[work], this_turn[work])

    def reset_and_turn() -> None:
        this_turn.clear()
        turn()

    def count_and_handle(link: Link, *arguments: Any) -> None:
        if link.peer == attacker:
            count("messages read")
        handle(link, *arguments)

    def count_and_send(peer: str, message: Any) -> bool:
        if peer != attacker and message["type"] == "read_probe":
            count("probes sent")
        return send(peer, message)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leader._runtime, "_turn", reset_and_turn)
        patch.setattr(Link, "_handle", count_and_handle)
        patch.setattr(leader._replica.queries, "_send", count_and_send)
        yield most


@pytest.mark.parametrize("name", FLOODS)
@pytest.mark.usefixtures("no_leader_timeouts")
def test_message_flood_neither_starves_writes_nor_exhausts_memory(attacked: AttackedCluster, name: str) -> None:
    """A flood cannot delay heartbeats, because the leader does a bounded amount of work for it in each turn.

    Without a limit, one turn of the loop read 200,000 messages, which blocked the node for seconds and took 80 MB. With
    a probe for each read request, heartbeats waited behind the probes on the link to the follower.
    """
    leader = attacked.leader
    with busiest_turn(leader, attacked.attacker) as most:
        assert_withstands_flood(attacked, name)
        eventually(
            lambda: attacked.attacker not in leader._mesh.links(), what="the closed link's last messages are read"
        )
    assert 0 < most["messages read"] <= 10_000, "a turn reads one burst, and another after each failed write"
    assert 0 < most["probes sent"] <= 20, "two for the members' requests, and one for each of the leader's own reads"


@pytest.mark.nightly
@pytest.mark.parametrize("name", FLOODS)
def test_message_flood_does_not_delay_heartbeats_beyond_the_election_timeout(
    attacked: AttackedCluster, name: str
) -> None:
    assert_withstands_flood(attacked, name)
