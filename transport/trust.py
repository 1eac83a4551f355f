"""The credentials and members that this node currently accepts, shared by all of the transport's threads."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.transport import handshake
from raftcluster.transport.ports import Identity, Peer
from raftcluster.transport.refusals import Refused
from raftcluster.transport.stream import TlsStream
from raftcluster.transport.tls import Credentials, PeerCertificate


@dataclass(frozen=True, slots=True)
class PeerConnection:
    """An authenticated connection to a member, after both hellos."""

    stream: TlsStream
    certificate: PeerCertificate
    hello: Mapping[str, Value]
    own_generation: int
    dialled: bool


class Trust:
    """This node's credentials and the current members.

    Any thread may replace either one as a whole. A reader must fetch the reference once and use only that.
    """

    def __init__(self, identity: Identity, roots: Sequence[bytes], about: Mapping[str, Any]) -> None:
        self.credentials = Credentials(identity, roots)
        self.peers: Mapping[str, Peer] = {}
        self.changed = False
        """Set whenever credentials or members are replaced. The tick thread clears it and rechecks its links."""
        self._former_labels: dict[str, str] = {}
        self._about = dict(about)

    @property
    def node_id(self) -> str:
        """This node's id."""
        return self.credentials.identity.node_id

    @property
    def cluster_id(self) -> str:
        """The id of this node's cluster."""
        return self.credentials.identity.cluster_id

    def label(self, node_id: str) -> str:
        """Return a member's name for logs, even if it was removed since startup. Fall back to `node_id`."""
        peer = self.peers.get(node_id)
        return self._former_labels.get(node_id, node_id) if peer is None else peer.label

    def configure(self, peers: Mapping[str, Peer]) -> None:
        """Replace the members."""
        self._former_labels |= {node_id: peer.label for node_id, peer in self.peers.items() if node_id not in peers}
        self.peers = {node_id: peer for node_id, peer in peers.items() if node_id != self.node_id}
        self.changed = True

    def use(self, identity: Identity, roots: Sequence[bytes]) -> None:
        """Replace the credentials. Raises `Rejected`, in which case nothing has changed."""
        if (identity.cluster_id, identity.node_id) != (self.cluster_id, self.node_id):
            raise Rejected(
                f"{identity} does not belong to {self.node_id} in {self.cluster_id}", subject=identity.node_id
            )
        self.credentials = Credentials(identity, roots, self.credentials)
        self.changed = True

    def hello(self, kind: str) -> dict[str, Value]:
        """Return this node's hello for a connection of `kind`."""
        return handshake.hello(self.cluster_id, kind, self._about)

    def describe(self, about: Mapping[str, Value]) -> None:
        """Update the given fields of the hello."""
        self._about = {**self._about, **about}

    def admit(self, certificate: PeerCertificate) -> Peer:
        """Return the member with this certificate.

        Raises `Refused` if its holder is not a current member, its key is not pinned, or its generation is not trusted.
        """
        subject = certificate.subject
        if subject.generation not in self.credentials.roots:
            trusted = ", ".join(map(str, sorted(self.credentials.roots)))
            raise Refused(
                "untrusted",
                f"{self.label(subject.node_id)} uses generation {subject.generation}, but this node trusts {trusted}",
                subject=subject.node_id,
            )
        return handshake.admit(subject, certificate.pin, self.cluster_id, self.peers, self.label)
