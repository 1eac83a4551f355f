"""Messages between a member and a host that joins or is readmitted, and so lacks a current certificate.

The member opens with {"nonce"}. The host answers with one of

    {"chain": hash of a root}      --> {"chain": links}, starting at the link with that root
    {"chain": sequence number}     --> {"chain": links}, starting at the link with that number
    {"tombstone": cluster id}      --> {"answer": tombstone or None}, see `teardown.tombstone`
    {"member": node id}            --> {"member": True or False}, or refused as `removed`
    {"form": question}             --> {"answer"}, see `lifecycle.forming.protocol`
    {"compare": proof}             --> see `comparison`; the proof is made with a token
    JOIN                           --> {"progress"} ..., {"bundle"}; the proof is made with a token
    JOIN with "former"             --> the same, for a member that rejoins: its key vouches for a token of its own
    READMISSION                    --> the same; the proof is made with a key that the member is known by

A refusal, {"refused", "text", "remedy"}, ends the connection. Queries for a chain, a tombstone or a node's membership
are public and need no proof. A proof signs both nonces, the certificate that the member presented, and the certificate
request, so it cannot be replayed on another connection or for another key.
"""

__lazy_modules__ = ["raftcluster.membership.trust"]

import dataclasses
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from raftcluster.codec import Value, pack
from raftcluster.errors import FrameError, OtherCluster, RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.error_classes import error_for
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from raftcluster.membership.state.records import ClusterFacts, Member, rejected
from raftcluster.membership.state.tables import check_address, expect
from raftcluster.membership.trust import manifest_chain
from raftcluster.membership.trust.keystore import Keystore, StoredTrust
from raftcluster.membership.trust.manifests import ManifestLink
from raftcluster.transport import sockets
from raftcluster.transport.certificates import certificate_hash, public_key, request_hash, sign, verify_root
from raftcluster.transport.connect import dial_untrusted
from raftcluster.transport.handshake import HASH_SEED, NO_CLUSTER
from raftcluster.transport.ports import Address, Peer
from raftcluster.transport.sockets import Resolve
from raftcluster.transport.stream import TlsStream

NONCE_BYTES: Final = 16
PROGRESS_INTERVAL: Final = 5.0
"""Maximum seconds between a member's progress reports, so that the host notices if the member is gone."""
JOIN_CONTEXT: Final = "raftcluster-join-v1"
REJOIN_CONTEXT: Final = "raftcluster-rejoin-v1"
READMISSION_CONTEXT: Final = "raftcluster-return-v1"
CHAIN_UNKNOWN: Final = "chain-unknown"
"""Error code for a chain request whose root or sequence number is unknown."""
CHAIN_BEHIND: Final = "chain-behind"
"""Error code for a chain request whose sequence number is newer than any that the member has."""
MAX_PROVEN_KEYS: Final = 8
"""Maximum number of key proofs in a readmission or rejoin request. A member holds only a few generations' keys."""

JOIN: Final = {
    "token": str,
    "name": str,
    "node": str,
    "host": str,
    "port": int,
    "product": str,
    "schema": int,
    "realm": str,
    "nonce": bytes,
    "time": int,
    "request": bytes,
    "proof": bytes,
}
JOIN_OPTIONAL: Final = {"reason": str, "features": list, "former": list, "reached": str}
"""Optional fields of a join request.

`former` is [node id, public key of the token, proofs as in `READMISSION`]. See `address_trial` for `reached`.
"""
READMISSION: Final = {"returning": str, "nonce": bytes, "time": int, "request": bytes, "proofs": list}
"""Fields of a readmission request.

`proofs` has [public key (DER), signature] for each key that the node holds, newest last.
"""

_INFO: Final = (str, str, bool, str, int, str, str)
_MEMBER: Final = (str, str, str, int, str, list, int, str, int, int)


@dataclass(frozen=True, slots=True)
class Bundle:
    """Everything a host needs to become a member. Nothing in its `message` is secret.

    It contains the host's certificate, the roots, the members, and the manifest chain that proves them.
    """

    info: ClusterFacts
    generation: int
    """The generation that `certificate` belongs to."""
    certificate: bytes
    roots: Mapping[int, bytes]
    """The roots (PEM) of the generation in force and, once it is minted, of the pending one, by generation number."""
    members: Sequence[Member]
    revision: int
    """The revision of the tables from which the bundle was built."""
    chain: Sequence[ManifestLink]
    has_safe_defaults: bool = False
    """True if the cluster has enabled `raftcluster.safe-defaults`. Only a joiner of 3.0 checks it."""
    hash_seed: Value = dataclasses.field(default=None, repr=False)
    """The record of the cluster's secret hash seed, if the bundle came over a connection from a member that has one."""

    def message(self) -> dict[str, Value]:
        """Return the bundle in its wire format."""
        return {
            "facts": self.info.values(),
            "generation": self.generation,
            "certificate": self.certificate,
            "roots": dict(self.roots),
            "members": [member.values() for member in self.members],
            "revision": self.revision,
            "chain": [link.values() for link in self.chain],
            SAFE_DEFAULTS: self.has_safe_defaults,
        }

    @classmethod
    def read(cls, message: Value) -> Self:
        """Parse a bundle from `message`.

        Raises `Rejected`, usually a `FrameError`, if the bundle is malformed or its roots do not match its chain.
        """
        roots = field(message, "roots", dict)
        bundle = cls(
            info=ClusterFacts.of(expect(field(message, "facts", list), _INFO)),
            generation=field(message, "generation", int),
            certificate=field(message, "certificate", bytes),
            roots={_checked(number, "n", int): _checked(root, "r", bytes) for number, root in roots.items()},
            members=[_member(values) for values in field(message, "members", list)],
            revision=field(message, "revision", int),
            chain=[ManifestLink.check(values) for values in field(message, "chain", list)],
            has_safe_defaults=message.get(SAFE_DEFAULTS) is True,
        )
        bundle._check_roots()
        return bundle

    def _check_roots(self) -> None:
        """Raise `FrameError` unless the roots belong to this cluster and agree with the chain."""
        for number, root in self.roots.items():
            if verify_root(root, check_dates=False) != (self.info.cluster_id, number):
                raise FrameError(
                    f"the bundle's root of generation {number} is for another cluster or generation", subject="bundle"
                )
        # A pending root is not in the chain until it is endorsed. So one root must be there, and none may differ.
        chained_roots = {link.content().generation: link.root for link in self.chain if link.root}
        in_chain = [number for number in self.roots if number in chained_roots]
        if not in_chain or any(chained_roots[number] != self.roots[number] for number in in_chain):
            raise FrameError("the bundle's roots do not match its chain of manifests", subject="bundle")

    def store(
        self, keystore: Keystore, node_id: str, known_part: Callable[[Sequence[ManifestLink]], list[ManifestLink]]
    ) -> StoredTrust:
        """Verify the bundle, then store all of it.

        `known_part` trims the chain so that it starts with a link that the node trusts. Raises `StorageRefusal` or
        `Rejected`. One reason for `Rejected` is a certificate whose key is not on this node's disk.
        """
        links = known_part(self.chain)
        manifest_chain.verify(links, cluster_id=self.info.cluster_id)
        root = self.roots.get(self.generation)
        if root is None:
            raise FrameError("the bundle has no root for its certificate's generation", subject="bundle")
        keystore.store(self.generation, root, self.certificate)
        for number in sorted(set(self.roots) - {self.generation}):
            keystore.add_root(number, self.roots[number])
        peers = {}
        for member in self.members:
            if member.node_id != node_id and member.pins:
                address = (member.host, member.port)
                peers[member.node_id] = Peer(member.node_id, address, frozenset(member.pins), member.name)
        trust = StoredTrust(self.revision, self.generation, tuple(sorted(self.roots)), peers)
        keystore.keep_chain(links)
        keystore.keep(trust)
        return trust


def _member(values: Value) -> Member:
    """Parse one of a bundle's members.

    Its address and pins are validated here, because they are stored in trust.json, which is read at every start.
    """
    member = Member.of(expect(values, _MEMBER))
    check_address(member.host, member.port)
    if not all(isinstance(pin, bytes) for pin in member.pins):
        raise FrameError(f"the keys of {member.name[:80]!r} are malformed", subject="bundle")
    return member


def field(message: Value, name: Any, kind: type) -> Any:
    """Return a field of a message. Raises `FrameError` when it is missing or of another type."""
    value = message.get(name) if isinstance(message, dict) else None
    return _checked(value, name, kind)


def _checked(value: Value, name: Any, kind: type) -> Any:
    """Return `value` if it has type `kind` (a bool is not an int). Otherwise raise a `FrameError` about `name`."""
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        raise FrameError(f"the message has no valid field {name!r}", subject="join")
    return value


def proof_message(
    context: str, about: list[Value], nonces: tuple[bytes, bytes], certificate: bytes, request: bytes
) -> bytes:
    """Return the bytes that a host signs to prove that it holds a token or a key.

    `nonces` is the member's nonce followed by the host's. `certificate` is the one that the member presented.
    """
    return pack([context, *about, *nonces, certificate_hash(certificate), request_hash(request)])


def key_proofs(keys: Iterable[bytes], message: bytes) -> list[list[bytes]]:
    """Sign `message` with the last `MAX_PROVEN_KEYS` of `keys`, and return [public key, signature] for each."""
    return [[public_key(key), sign(key, message)] for key in list(keys)[-MAX_PROVEN_KEYS:]]


def parse(message: Value, kinds: Mapping[str, type], optional: Mapping[str, type] = {}) -> dict[str, Any]:
    """Validate a request and return it.

    Raises `Rejected` unless it has all the fields in `kinds`, no others except those in `optional`, and valid values.
    """
    if not isinstance(message, dict) or not set(kinds) <= set(message) <= {*kinds, *optional}:
        raise rejected("malformed", "unsupported request")
    for name, value in message.items():
        kind = kinds.get(name) or optional[name]
        if not isinstance(value, kind) or isinstance(value, bool):
            raise rejected("malformed", f"field {name} of the request is malformed")
        if isinstance(value, str) and not 1 <= len(value.encode("utf-8", "surrogatepass")) <= limits.NAME_BYTES:
            raise rejected("malformed", f"field {name} of the request is too long, or empty")
    if len(message["nonce"]) != NONCE_BYTES:
        raise rejected("malformed", "unsupported request")
    return message


def request_greeting(address: Address, origin: str) -> dict[str, Any]:
    """Return the greeting of the host at `address`, including its `root`. None of it is verified."""
    with closing(dial_untrusted(address, origin=origin)) as stream:
        return dict(stream.greeting)


def public_query(stream: TlsStream, query: dict[str, Value]) -> Value:
    """Send a query that needs no proof on a newly opened stream, and return the answer, which may be a refusal."""
    stream.receive()  # Only a proof needs the member's opening nonce.
    stream.send(query)
    return stream.receive()


def request_chain(
    address: Address,
    since: bytes | int,
    hello: Mapping[str, Any],
    *,
    cluster_id: str | None = None,
    origin: str = "",
    resolve: Resolve | None = None,
) -> list[ManifestLink]:
    """Fetch the public chain of the host at `address`, without verifying it.

    The chain starts at `since`, which is the hash of a root or the sequence number of a link.

    Raises `Rejected` (`chain-unknown`, `chain-behind`) if the host does not have that root or link, and `OtherCluster`
    if it names a cluster other than `cluster_id`. Any other refusal raises `Unavailable`, since an unauthenticated host
    proves nothing. `LinkRefused` and `FrameError` propagate.
    """
    with closing(dial_untrusted(address, hello, origin=origin, resolve=resolve)) as stream:
        theirs = stream.greeting["cluster"]
        if theirs == NO_CLUSTER:
            raise Unavailable(f"{sockets.text(address)} has an empty data directory", subject=stream.address)
        if cluster_id is not None and theirs != cluster_id:
            raise OtherCluster(
                f"{sockets.text(address)} answers as cluster {theirs!r:.80}, but this node belongs to {cluster_id}",
                subject=sockets.text(address),
                remedy="check the address and its port; see docs/cluster/repair.md",
            )
        answer = public_query(stream, {"chain": since})
        if isinstance(answer, dict) and "refused" in answer:
            error = refusal(answer)
            if error.code in (CHAIN_UNKNOWN, CHAIN_BEHIND):
                raise error
            raise Unavailable(
                f"{sockets.text(address)} did not send its chain of manifests: {error}", subject=stream.address
            )
        if not isinstance(answer, dict) or not isinstance(answer.get("chain"), list):
            raise FrameError("the answer is not a chain of manifests", subject=stream.address)
        return [ManifestLink.check(values) for values in answer["chain"]]


def receive_bundle(
    stream: TlsStream, progress: Callable[[str], None], on_trial: Callable[[Value], None] = lambda message: None
) -> Bundle:
    """Wait for the bundle. Raises the member's refusal, or `Unavailable` when the member is gone."""
    last_text = ""
    while True:
        answer = stream.receive(timeout=4 * PROGRESS_INTERVAL)
        if not isinstance(answer, dict):
            raise FrameError("the member's answer is malformed", subject=stream.address)
        if "refused" in answer:
            raise refusal(answer)
        if "bundle" in answer:
            return replace(Bundle.read(answer["bundle"]), hash_seed=answer.get(HASH_SEED))
        if "addresses" in answer:
            on_trial(answer)
            continue
        text = str(answer.get("progress", ""))[:200]
        if text != last_text:
            progress(text)
        last_text = text


def refusal(answer: Mapping[str, Any]) -> RaftclusterError:
    """Return the exception for a member's refusal."""
    code, text, remedy = (str(answer.get(name, ""))[:500] for name in ("refused", "text", "remedy"))
    if code == Unavailable.code:
        return Unavailable(text, remedy=remedy)
    return error_for(code, text, remedy=remedy, machine="cluster")
