"""Readmission of a member that missed a generation. It trusts only old roots, so all its handshakes fail.

The node fetches the public chain from each peer in turn, unauthenticated, and verifies it from the last link that it
knows. It then connects using that chain's root and requests a certificate, proving that it holds the keys that the
cluster knows it by. If a generation already has a certificate for one of those keys, the node receives that
certificate. Otherwise a new generation that includes the node is started. The node also asks an unknown host that
has dialed it, because the members that it knows may all have been removed. The chain proves whether that is a member.

The node requires two proofs before it accepts that it was removed. First, a peer with a certificate from the chain's
root reports the removal. Second, the newest manifest does not name the node as a voter, or the node's own tables show
that its removal has started.
"""

__lazy_modules__ = ["raftcluster.membership.joining.join_protocol", "raftcluster.membership.trust"]

import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from raftcluster.errors import LinkRefused, RaftclusterError, Rejected, Removed, TryAgain, Unavailable
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.membership.joining.join_protocol import (
    CHAIN_BEHIND,
    NONCE_BYTES,
    READMISSION_CONTEXT,
    field,
    key_proofs,
    proof_message,
    public_query,
    receive_bundle,
    refusal,
    request_chain,
)
from raftcluster.membership.state.records import rejected
from raftcluster.membership.trust import manifest_chain
from raftcluster.membership.trust.keystore import Keystore, StoredTrust
from raftcluster.membership.trust.manifests import ManifestLink
from raftcluster.transport.connect import dial_rooted
from raftcluster.transport.ports import Address, Peer
from raftcluster.transport.sockets import Resolve
from raftcluster.transport.stream import TlsStream

log = get_logger("raftcluster.cluster")


class ReadmissionClient:
    """Asks this node's peers for readmission.

    Runs on the reconciler's thread, and may block that thread for as long as a generation takes.
    """

    def __init__(
        self,
        keystore: Keystore,
        hello: Mapping[str, Any],
        *,
        origin: Callable[[], str],
        resolve: Resolve | None = None,
        is_stopping: Callable[[], bool],
    ) -> None:
        """Set up the client. `origin` returns the local address to connect from, on which this node also listens."""
        self._origin = origin
        self._resolve = resolve
        self._keystore = keystore
        self._cluster_id = keystore.cluster_id
        self._node_id = keystore.node_id
        self._hello = hello
        self._is_stopping = is_stopping
        self.other_chains: frozenset[str] = frozenset()
        """Ids of the peers that had an older or forked chain when they were last asked.

        May be read from any thread.
        """

    def attempt(self, peers: Iterable[Peer], presented: int, *, is_leaving: bool = False) -> StoredTrust | None:
        """Ask each peer in turn for readmission until one grants it. Store and return the new `StoredTrust`.

        Returns None if a peer's chain shows that this node has not missed a generation, and no peer refuses.
        `is_leaving` means that this node's own tables show the start of its removal, which cannot be canceled.

        Raises `Removed` as soon as the removal is proven. If no peer readmits the node, raises the last refusal, which
        is `OtherCluster` if another cluster answered at that peer's address. Raises `Unavailable` if no peer is
        reachable.
        """
        known = self._keystore.chain()
        if not known:
            raise rejected("chain-unknown", "this node has no manifest to start from", remedy="join again")
        errors: list[RaftclusterError] = []
        is_current = False
        for peer in peers:
            if self._is_stopping():
                break
            try:
                trust = self._ask(peer, known[-1], presented, is_leaving)
                if trust is not None:
                    return trust
                self.other_chains -= {peer.node_id}
                # That peer may have missed the same generations, so the others are asked as well.
                is_current = True
            except Removed:
                raise
            except RaftclusterError as error:
                log.debug("readmission through %s failed: %s", peer.node_id, error)
                errors.append(error)
                if error.code in (CHAIN_BEHIND, "chain-forked"):
                    self.other_chains |= {peer.node_id}
                else:
                    self.other_chains -= {peer.node_id}
        refusals = [error for error in errors if isinstance(error, TryAgain) or not isinstance(error, Unavailable)]
        if is_current and not refusals:
            return None
        # A refusal is more informative than an unreachable peer.
        if refusals:
            raise refusals[-1]
        if errors:
            raise errors[-1]
        raise Unavailable("no peer is known")

    def _ask(self, peer: Peer, known: ManifestLink, presented: int, is_leaving: bool) -> StoredTrust | None:
        """Fetch and verify one peer's manifest chain, starting at the `known` link.

        If the chain has a generation newer than `presented`, get a new certificate. Otherwise return None.
        """
        since = known.content().sequence
        links = request_chain(
            peer.address, since, self._hello, cluster_id=self._cluster_id, origin=self._origin(), resolve=self._resolve
        )
        links = manifest_chain.after(links, known)
        newest = manifest_chain.verify(links, cluster_id=self._cluster_id)
        with self._removal_checked(links, is_leaving):
            # The chain's generation is lower while the generation that admitted this node is still pending.
            if newest.generation <= presented:
                self._check_member(peer.address, self._keystore.roots([newest.generation])[0])
                return None
            return self._renew(peer, known, links, presented)

    def _renew(self, peer: Peer, known: ManifestLink, links: list[ManifestLink], presented: int) -> StoredTrust:
        """Ask the peer for a bundle, over a connection that is verified with the newest root that it presents."""
        roots = [link.root for link in links if link.root and link.content().generation > presented]
        known_part = partial(_extended, self._keystore.chain(), known)
        try:
            return self._request_bundle(peer.address, roots[-1], known_part)
        except LinkRefused:
            if len(roots) < 2:
                raise
            # The newest root may be pending, in which case the peer does not present it yet.
            return self._request_bundle(peer.address, roots[-2], known_part)

    @contextmanager
    def _removal_checked(self, links: Sequence[ManifestLink], is_leaving: bool) -> Iterator[None]:
        """Convert an authenticated peer's "removed" refusal into `Removed`, if a second source confirms it.

        That source is the newest of the verified `links` or, if `is_leaving` is true, this node's own tables. An
        unconfirmed refusal becomes `Unavailable`.
        """
        try:
            yield
        except Rejected as error:
            if error.code != Removed.code:
                raise
            if is_leaving:  # A node that removes itself judges by its stored chain whether the removal is complete.
                self._keystore.keep_chain(_extended(self._keystore.chain(), links[0], links))
            elif self._node_id in links[-1].content().voters:
                raise Unavailable(f"{error.message}, but the chain of manifests does not confirm that yet") from error
            raise Removed(error.message, subject=error.subject, remedy=error.remedy) from error

    def _dial(self, address: Address, root: bytes) -> TlsStream:
        return dial_rooted(address, root, self._hello, origin=self._origin(), check_dates=False, resolve=self._resolve)

    def _check_member(self, address: Address, root: bytes) -> None:
        """Ask the peer at `address` whether this node is still a member, and raise the peer's refusal if it is not."""
        with closing(self._dial(address, root)) as stream:
            answer = public_query(stream, {"member": self._node_id})
        if isinstance(answer, dict) and "refused" in answer:
            raise refusal(answer)

    def _request_bundle(
        self, address: Address, root: bytes, known_part: Callable[[Sequence[ManifestLink]], list[ManifestLink]]
    ) -> StoredTrust:
        """Prove to the peer at `address` that this node holds its keys, and store the bundle sent in reply."""
        with closing(self._dial(address, root)) as stream:
            challenge = field(stream.receive(), "nonce", bytes)
            own_nonce = secrets.token_bytes(NONCE_BYTES)
            assert stream.peer_certificate is not None, "dial_rooted has verified one"
            request = self._keystore.request_spare()
            about = [self._cluster_id, self._node_id]
            message = proof_message(
                READMISSION_CONTEXT, about, (challenge, own_nonce), stream.peer_certificate, request
            )
            proofs = key_proofs(self._keystore.keys().values(), message)
            now = int(time.time() * 1000)
            stream.send(
                {"returning": self._node_id, "nonce": own_nonce, "time": now, "request": request, "proofs": proofs}
            )
            bundle = receive_bundle(stream, lambda text: log.info("readmission: %s", text))
            trust = bundle.store(self._keystore, self._node_id, known_part)
            self._keystore.forget_used_spare()
            stream.send({"stored": True})
            log.info("readmitted with generation %d", bundle.generation)
            return trust


def _extended(before: list[ManifestLink], known: ManifestLink, links: Sequence[ManifestLink]) -> list[ManifestLink]:
    """Return the stored chain `before`, extended by the `links` that follow its last link, `known`.

    Extending the stored chain instead of replacing it preserves its oldest links.
    """
    return [*before[:-1], *manifest_chain.after(links, known)]
