"""Lets an invited host find out which of its settings, list entries and objects the cluster has too.

    host                                            member
                                                <-- {"nonce", "compares"}
    {"compare": [token id, nonce, proof]}       --> the token must be usable, and stays so
                                                <-- {"answer": [name of the cluster, names of the members]}
    a list of digests                           -->
                                                <-- a list of booleans: whether the cluster has each
    ... and an empty list at the end            -->

Only digests travel, and only from the host, so a token reveals nothing that its holder cannot guess.
"""

import secrets
from collections.abc import Callable, Iterable, Mapping
from itertools import batched
from typing import Final, NamedTuple

from raftcluster.codec import Value, pack
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.host import Host
from raftcluster.membership.joining.join_protocol import NONCE_BYTES, field, refusal
from raftcluster.membership.state.records import rejected
from raftcluster.membership.state.tables import ClusterTables, ClusterView, expect
from raftcluster.membership.trust.generations import check_token_usable
from raftcluster.transport.certificates import Token, certificate_hash, verify_token_signature
from raftcluster.transport.stream import TlsStream

Inventory = Mapping[str, Mapping[str, bytes]]
"""The digests of a node's settings, list entries and objects, by kind and name."""

_CONTEXT: Final = "raftcluster-compare-v1"
_PAGE_DIGESTS: Final = 2_000


class Comparison(NamedTuple):
    """A member's answer. The defaults stand for a cluster that could not be asked."""

    cluster: str = ""
    members: Iterable[str] = ()
    shared: frozenset[bytes] = frozenset()
    """The host's digests that the cluster has too."""

    def replaced(self, inventory: Inventory) -> dict[str, list[str]]:
        """Return the names in the host's `inventory` that the cluster is not known to have with the same content."""
        names = {
            kind: sorted(name for name, digest in digests.items() if digest not in self.shared)
            for kind, digests in inventory.items()
        }
        return {kind: each for kind, each in names.items() if each}


def ask(stream: TlsStream, token: Token, inventory: Inventory) -> Comparison:
    """Compare the host's `inventory` with the cluster, on a new connection to a verified member. Raises its refusal."""
    challenge = field(stream.receive(), "nonce", bytes)
    assert stream.peer_certificate is not None, "the member is verified"
    nonce = secrets.token_bytes(NONCE_BYTES)
    stream.send(
        {"compare": [token.id, nonce, token.sign(_signed(token.id, challenge, nonce, stream.peer_certificate))]}
    )
    answer = stream.receive(timeout=limits.JOIN_SECONDS)
    if isinstance(answer, dict) and "refused" in answer:
        raise refusal(answer)
    cluster, members = expect(field(answer, "answer", list), (str, list))
    shared: set[bytes] = set()
    for page in batched(_digests(inventory), _PAGE_DIGESTS, strict=False):
        stream.send([*page])
        answers = expect(stream.receive(), (bool,) * len(page))
        shared.update(digest for digest, is_shared in zip(page, answers, strict=True) if is_shared)
    stream.send([])
    return Comparison(cluster, members, frozenset(shared))


def answer(stream: TlsStream, challenge: bytes, request: Value, host: Host, read: Callable[[], Inventory]) -> None:
    """Serve the `request` of `ask`. `read` returns the cluster's inventory. Raises `Rejected` to refuse it."""
    token_id, nonce, proof = expect(request, (str, bytes, bytes))
    if not token_id.isalnum() or len(token_id) > limits.NAME_BYTES:
        raise rejected("malformed", "not a valid join request")
    view = host.query("cluster", ClusterView.read)
    token = host.query("cluster", lambda tables, now: ClusterTables(tables).invitation(token_id))
    if view.info is None or token is None:
        raise rejected("token-unknown", "this cluster has no such token", remedy="ask for a new invitation")
    assert stream.certificate is not None, "the transport sets it on served streams"
    try:
        verify_token_signature(token.public_key, _signed(token_id, challenge, nonce, stream.certificate), proof)
    except Rejected as error:
        raise rejected("token-proof", "the proof does not match the token", remedy=error.remedy) from error
    check_token_usable(token, view.time)
    own = set(_digests(read()))
    stream.send({"answer": [view.info.name, sorted(each.name for each in view.live().values())]})
    while page := stream.receive():
        if not isinstance(page, list) or not all(isinstance(digest, bytes) for digest in page):
            raise rejected("malformed", "not a list of digests")
        stream.send([digest in own for digest in page])


def _signed(token_id: str, challenge: bytes, nonce: bytes, certificate: bytes) -> bytes:
    """Return the bytes that the token signs. They are valid for this connection only, and for no join."""
    return pack([_CONTEXT, token_id, challenge, nonce, certificate_hash(certificate)])


def _digests(inventory: Inventory) -> list[bytes]:
    return [digest for digests in inventory.values() for digest in digests.values()]
