"""Recovery statements: proof that a member now belongs to another cluster.

After a lost quorum a survivor may be recovered as a new cluster. The other members of the old one cannot link with it
any more, since cluster and certificates differ. So that they need not wait for it, it publishes a statement signed with
its **old** key, which its former peers know. `RecoveryInquiry` fetches it from members that have no link; it also names
a cluster that answers in a member's place without one.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Final, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError, RaftclusterError, Rejected
from raftcluster.internal.background import Background
from raftcluster.internal.host import Host
from raftcluster.membership.api import emptied_remedy
from raftcluster.membership.records import Member
from raftcluster.membership.tables import ClusterView
from raftcluster.transport.certificates import fingerprint, sign, verify
from raftcluster.transport.connect import dial_untrusted
from raftcluster.transport.handshake import NO_CLUSTER, printable
from raftcluster.transport.ports import Links

log = logging.getLogger("raftcluster.cluster")

STATEMENT: Final = "statement"
"""The file's name in the data directory, and its key in the greeting."""
CONTEXT: Final = "raftcluster-recovered-v1"
LOOK_SECONDS: Final = 2.0
"""A member without a link at two looks in a row is asked."""
RETRY_SECONDS: Final = 60.0


@dataclass(frozen=True, slots=True)
class RecoveryStatement:
    """Names the cluster that a node was recovered into."""

    former_id: str
    """The cluster that was given up."""
    cluster_id: str
    """The cluster that goes on with its state."""
    cluster: str
    """Name of the new cluster."""
    node_id: str
    """The signing node; it keeps its id."""
    root_hash: bytes
    """SHA-256 of the new cluster's first root certificate."""
    decided_at: int
    """By the node's wall clock, in seconds since the epoch."""

    def signed(self, key: bytes, certificate: bytes) -> bytes:
        """The statement, signed with a node's key (PEM), and the certificate (PEM) that the node is known by."""
        return pack([list(astuple(self)), certificate, sign(key, self._message())])

    @classmethod
    def checked(cls, data: Value, former_id: str, node_id: str, pins: Collection[bytes]) -> Self | None:
        """The statement in `data`, if the member `node_id` of cluster `former_id` has signed it with a key of
        `pins`."""
        try:
            values, certificate, signature = unpack(data)
            if [type(value) for value in values] != [str, str, str, str, bytes, int]:
                return None
            statement = cls(*values)
            if (statement.former_id, statement.node_id) != (former_id, node_id) or statement.cluster_id == former_id:
                return None
            if fingerprint(certificate) not in pins:
                return None
            verify(certificate, statement._message(), signature)
        except (FrameError, Rejected, TypeError, ValueError, AttributeError):
            return None
        return statement

    def _message(self) -> bytes:
        return pack([CONTEXT, *astuple(self)])


def public_statement(path: Path) -> dict[str, bytes]:
    """The part of the greeting with the statement of the node in the data directory `path`; empty when it has none."""
    file = path / STATEMENT
    return {STATEMENT: file.read_bytes()} if file.exists() else {}


class RecoveryInquiry(Background):
    """Asks members without a link for a recovery statement, over an unauthenticated connection.

    Thread: its own, which may wait for hosts that do not answer.
    """

    def __init__(self, host: Host, links: Links, *, look_s: float = LOOK_SECONDS) -> None:
        super().__init__(f"inquiry-{host.name}", first_pause=look_s, postpone_seconds=look_s)
        self._host = host
        self._links = links
        self._look_s = look_s
        self._unlinked: set[str] = set()
        self._asked: dict[str, float] = {}
        self._recovered: dict[str, tuple[str, RecoveryStatement]] = {}
        """Members that belong to another cluster: node id -> name, statement."""
        self._other_clusters: dict[str, str] = {}
        """Members at whose address another cluster answers, by its own word: node id -> text."""
        self._abort: Callable[[], None] = lambda: None

    def close(self) -> None:
        """Stop, and abort the current request."""
        self._closed.set()
        self._abort()
        super().close()

    def troubles(self) -> dict[str, str]:
        """Alarms by code. Thread: any."""
        other_clusters = (
            {"other-cluster": "; ".join(sorted(self._other_clusters.values()))} if self._other_clusters else {}
        )
        if not self._recovered:
            return other_clusters
        found = [
            f"{name} has left this cluster: after a lost quorum it was recovered as cluster "
            f"{statement.cluster!r} ({statement.cluster_id})"
            for _, (name, statement) in sorted(self._recovered.items())
        ]
        return other_clusters | {
            "recovered": f"{'; '.join(found)}. This node still belongs to the old cluster. "
            "To move it to the recovered cluster, invite it there and run raftcluster rejoin --invited ADDRESS here, "
            "or join with an empty data directory. "
            "To keep the old cluster instead, remove the recovered member here with raftcluster members remove"
        }

    def _step(self) -> float:
        view = self._host.query("cluster", ClusterView.read)
        if view.facts is not None:
            self._look(view, view.facts.cluster_id)
        return self._look_s

    def _look(self, view: ClusterView, cluster_id: str) -> None:
        linked = {*self._links.links(), self._host.id}
        missing = {node_id: each for node_id, each in view.live().items() if node_id not in linked}
        self._recovered = {node_id: each for node_id, each in self._recovered.items() if node_id in missing}
        self._other_clusters = {node_id: each for node_id, each in self._other_clusters.items() if node_id in missing}
        self._asked = {node_id: at for node_id, at in self._asked.items() if node_id in missing}
        now = time.monotonic()
        for node_id, member in sorted(missing.items()):
            due = now - self._asked.get(node_id, -RETRY_SECONDS) >= RETRY_SECONDS
            if node_id in self._unlinked and due and not self._closed.is_set():
                self._asked[node_id] = now
                self._ask(member, cluster_id)
        self._unlinked = set(missing)

    def _ask(self, member: Member, cluster_id: str) -> None:
        other_clusters = {node_id: text for node_id, text in self._other_clusters.items() if node_id != member.node_id}
        try:
            stream = dial_untrusted(
                (member.host, member.port), origin=self._links.address[0], on_connecting=self._on_opened
            )
        except RaftclusterError as error:
            log.debug("%s does not answer: %s", member.name, error)
            self._other_clusters = other_clusters
            return
        greeting = stream.greeting
        stream.close()
        statement = RecoveryStatement.checked(greeting.get(STATEMENT), cluster_id, member.node_id, member.pins)
        if statement is None and greeting["cluster"] not in (cluster_id, NO_CLUSTER):  # An empty host replaces itself.
            other_clusters[member.node_id] = (
                f"another cluster ({printable(greeting['cluster'])[:64]}) answers at the address of {member.name}. "
                f"If that cluster was made by mistake, run raftcluster destroy on that host; "
                f"{emptied_remedy(member.name)}"
            )
        self._other_clusters = other_clusters
        if statement is not None and member.node_id not in self._recovered:
            self._recovered = {**self._recovered, member.node_id: (member.name, statement)}
            log.warning("%s", self.troubles()["recovered"])

    def _on_opened(self, abort: Callable[[], None]) -> None:
        self._abort = abort
        if self._closed.is_set():
            abort()
