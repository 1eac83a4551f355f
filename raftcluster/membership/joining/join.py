"""The new node's side of joining a cluster. `admission` is the member's side.

    joiner                                              member (leader or not)
    connect, trust nothing        <-- greeting: root    compare with the token's fingerprint
      differs: request the chain  --> chain             follow it from the token's root to this one, or stop
    connect, require this root    <-- challenge: nonce
    JOIN request                  --> proof, clock, versions, `address_trial`; `begin` is committed
                                  <-- progress ...      until the generation is minted
    store everything              <-- bundle: certificate, roots, members, chain
    stored                        -->

The token's secret and the node's key never leave the joiner. Its key and node id are on disk before it sends anything,
so after a crash, a lost connection or a timeout it simply joins again: the same request gets the same answer.

If there is no network path to a member, the operator carries files instead:

    joiner                          member                                  joiner
    certs request FILE       -->    certs export --request FILE DIR   -->   certs import DIR

The files contain nothing secret. A bundle proves that its chain is consistent, but not whose chain it is, so
`import_bundle` relies on the operator to bring an authentic bundle.
"""

import dataclasses
import json
import os
import secrets
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass, fields
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError, OutcomeUnknown, Rejected, StorageRefusal, TryAgain, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.system import hash_seed
from raftcluster.internal.system.directory_owner import as_owner
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.internal.system.launcher import reuse_command
from raftcluster.internal.utf8 import truncate
from raftcluster.membership.joining import address_trial, comparison
from raftcluster.membership.joining.join_protocol import (
    CHAIN_UNKNOWN,
    JOIN_CONTEXT,
    NONCE_BYTES,
    REJOIN_CONTEXT,
    Bundle,
    field,
    key_proofs,
    proof_message,
    receive_bundle,
    request_chain,
    request_greeting,
)
from raftcluster.membership.joining.node_record import (
    FORMER_BACKUP,
    JOINED_WITH,
    REPLACED_SUFFIX,
    cluster_fields,
    has_mail,
    own_fields,
)
from raftcluster.membership.reporting.confirmation import confirm_join
from raftcluster.membership.state.features import checked
from raftcluster.membership.state.records import SCHEMA, rejected
from raftcluster.membership.state.tables import check_address, check_new_name
from raftcluster.membership.teardown.tombstone import supersede_archive
from raftcluster.membership.trust import manifest_chain
from raftcluster.membership.trust.keystore import UNNUMBERED, Keystore
from raftcluster.membership.trust.manifests import ManifestLink
from raftcluster.migration import targets
from raftcluster.storage.directory import (
    DataDirectory,
    damaged,
    open_file,
    read_object,
    refusals,
)
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.transport import sockets
from raftcluster.transport.certificates import (
    Token,
    certificate_hash,
    key_fingerprint,
    public_key,
    request_fingerprint,
    request_hash,
    sign,
    verify_key,
    verify_leaf,
    verify_root,
)
from raftcluster.transport.connect import dial_rooted
from raftcluster.transport.handshake import check_member_version
from raftcluster.transport.ports import Address
from raftcluster.transport.refusals import Refused
from raftcluster.transport.stream import TlsStream

REQUEST_CONTEXT: Final = "raftcluster-request-v1"
BUNDLE: Final = "bundle"
ROOT: Final = "root.pem"
BY_FILE: Final = "files"
"""Stands in for the token id in join.json when a node joins through files, and so has no token."""


@dataclass(frozen=True, slots=True)
class Joined:
    """The result of joining a cluster."""

    node_id: str
    cluster_id: str
    cluster: str
    generation: int
    members: list[str]
    """The names of the members."""
    backup: str = ""
    """After a join with `keep_data`, the file with the host's former state. It is empty if there was no state."""
    replaced: dict[str, list[str]] = dataclasses.field(default_factory=dict)
    """With `keep_data`, the names of the host's data that the cluster lacks, or has with other content.

    The keys are `config`, `greylist settings`, `list entries`, `list files`, `quarantine settings` and `objects`, each
    only if it has names. After a join by files, it also names what both have alike.
    """


class Offer(NamedTuple):
    """The state machines and features of a joiner's application. They must be compatible with those of the members."""

    schema: Mapping[str, int]
    """The schema version of each state machine, by name."""
    features: Sequence[str]
    """The features that the application supports."""
    store: Callable[[DataDirectory], None]
    """Records in the new directory at which schemas its node has to start."""


@dataclass(slots=True, repr=False)
class FormerMember:
    """The previous identity of a joiner that was already a member (see `lifecycle.rejoin`)."""

    node_id: str
    keys: Sequence[bytes]
    open_requests: int = 0
    """Number of rejoin requests that were not refused immediately. Any of them may have removed the member."""

    def exchange(
        self, stream: TlsStream, request: Value, progress: Callable[[str], None], on_trial: Callable[[Value], None]
    ) -> Bundle:
        """Send the request to rejoin, and wait for the bundle."""
        reports: list[str] = []

        def on_progress(text: str) -> None:
            reports.append(text)
            progress(text)

        self.open_requests += 1
        stream.send(request)
        try:
            return receive_bundle(stream, on_progress, on_trial)
        except Rejected, TryAgain:
            # A refusal before any progress means that this request did not remove the member.
            if not reports:
                self.open_requests -= 1
            raise


@as_owner()
def join(
    path: str | os.PathLike[str],
    address: Address,
    token: Token,
    *,
    name: str,
    listen: Address,
    advertise: Address,
    product: str,
    offer: Callable[[bool, Mapping[str, int]], Offer],
    realm: str = "standalone",
    firewall: Mapping[str, Any] | None = None,
    reason: str = "",
    arbiter: bool = False,
    former: FormerMember | None = None,
    check: Callable[[bool], None] = lambda has_mail: None,
    progress: Callable[[str], None] = lambda text: None,
    clock: Callable[[], float] = time.time,
) -> Joined:
    """Join the cluster at `address`, initializing `path` as the new member's data directory.

    Blocks until the join is complete. Once the node is started, it becomes a learner and then a voter, unless it was
    invited as an observer. It is safe to retry with the same directory.

    Args:
        name: The node's name, which must match the invitation.
        offer: Called with whether the cluster has mail, and its schemas. Returns what the application runs there.
        firewall: The result of the firewall's pre-installation check, or None for a node without firewall rules.
        reason: A string for the audit trail, which gets its first 253 bytes.
        former: The joiner's previous membership, which is removed. In that case the joiner creates the token itself.
        check: Called with whether the cluster has mail, before the token is used. It may raise to give up.

    Raises:
        Rejected: The host at `address` does not belong to the token's cluster (code `fingerprint`), a member was
            late (`aborted`), or the clocks differ (`clock`). See `admission`, `trust.generations` and
            `trust.manifest_chain` (`chain-*`) for the other codes.
        Unavailable: The join failed temporarily, and a retry may succeed. If the request had already been sent, the
            error is also an `OutcomeUnknown`.
        LinkRefused: The member refused the connection.
        StorageRefusal: The directory is in use, or is not empty.
    """
    arguments = [token.id, name, list(listen), list(advertise), product, firewall is not None, arbiter]
    if joined := _earlier_result(Path(path), arguments):
        confirm_join(DataDirectory.look(path), address, progress)
        progress(f"{name} has already joined with this token")
        return joined
    with _begin_directory(path) as directory:
        node_id = _begin_attempt(directory, token.id)
        greeting, (_, features, store_schemas), root, stream = _connect(
            address, listen, token, product, offer, progress
        )
        with closing(stream):
            check(has_mail(greeting))
            cluster_id = verify_root(root)[0]
            keystore = Keystore(directory, cluster_id, node_id)
            request = keystore.request(UNNUMBERED)
            opening = stream.receive()
            challenge = field(opening, "nonce", bytes)
            own_nonce = secrets.token_bytes(NONCE_BYTES)
            assert stream.peer_certificate is not None, "dial_rooted has verified one"
            about = [cluster_id, token.id, name]
            message = proof_message(JOIN_CONTEXT, about, (challenge, own_nonce), stream.peer_certificate, request)
            host, port = advertise
            asked: dict[str, Value] = {
                "token": token.id,
                "name": name,
                "node": node_id,
                "host": host,
                "port": port,
                "product": product,
                "schema": SCHEMA,
                "realm": realm,
                "nonce": own_nonce,
                "time": int(clock() * 1000),
                "request": request,
                "proof": token.sign(message),
            }
            # A member refuses unknown fields, so send the optional ones only when they are needed.
            if reason:
                asked["reason"] = truncate(reason, limits.NAME_BYTES)  # A member refuses a longer field.
            if feature_names := checked(features):
                asked["features"] = feature_names
            if opening.get("trial") and stream.address:
                asked["reached"] = stream.address
            with address_trial.as_joiner(stream, listen, progress) as on_trial, _after_request():
                if former is None:
                    stream.send(asked)
                    bundle = receive_bundle(stream, progress, on_trial)
                else:
                    # The cluster does not know this token, so the former member's keys vouch for it.
                    claim = [former.node_id, token.public_key()]
                    proofs = key_proofs(former.keys, pack([REJOIN_CONTEXT, *claim, message]))
                    bundle = former.exchange(stream, {**asked, "former": [*claim, proofs]}, progress, on_trial)
            node = own_fields(name, listen, product, firewall, mail=has_mail(greeting))
            node[JOINED_WITH] = arguments
            if arbiter:
                node["arbiter"] = True
            store_schemas(directory)
            joined = store_member(bundle, directory, keystore, node_id, node, partial(_from_token, token))
            with suppress(Unavailable):  # The join is complete even if the member has gone.
                stream.send({"stored": True})
    return joined


def preview(
    address: Address,
    token: Token,
    inventory: comparison.Inventory,
    *,
    listen: Address,
    product: str,
    offer: Callable[[bool, Mapping[str, int]], Offer],
) -> Joined:
    """Return what `join` would replace of a host with this `inventory`. The token stays usable."""
    _, _, root, stream = _connect(address, listen, token, product, offer, lambda text: None)
    with closing(stream):
        compared = comparison.ask(stream, token, inventory)
    cluster_id, generation = verify_root(root)
    return Joined("", cluster_id, compared.cluster, generation, [*compared.members], "", compared.replaced(inventory))


def _connect(
    address: Address,
    listen: Address,
    token: Token,
    product: str,
    offer: Callable[[bool, Mapping[str, int]], Offer],
    progress: Callable[[str], None],
) -> tuple[dict[str, Any], Offer, bytes, TlsStream]:
    """Connect to a member of the token's cluster. Return its greeting, our offer, its root and the connection."""
    # The greeting is not verified. A forged one can only lead to an offer that the members refuse.
    greeting = request_greeting(address, listen[0])
    check_member_version(greeting)
    offered = offer(has_mail(greeting), field(greeting, "schema", dict))
    hello = {"product": product, "schema": dict(offered.schema), "migrating": targets(checked(offered.features))}
    try:
        return greeting, offered, *_dial(address, listen[0], greeting["root"], token, hello, progress)
    except Refused as error:
        if error.reason != "schema" or not _is_older(offered.schema, greeting["schema"]):
            raise
        text = f"this host runs an older release of the product than the cluster; {error.answer}"
        raise Refused("schema", text, subject=error.subject, remedy="upgrade this host first") from error


def _is_older(ours: Mapping[str, int], theirs: Mapping[str, Value]) -> bool:
    """Return True if the cluster has a later schema of some state machine of ours, and an earlier one of none."""
    steps = [schema - ours[name] for name, schema in theirs.items() if name in ours and isinstance(schema, int)]
    return any(steps) and min(steps) >= 0


@contextmanager
def _after_request() -> Iterator[None]:
    """Report a lost connection or a timeout as an unknown outcome, since the cluster may have admitted the host."""
    try:
        yield
    except TryAgain:  # The member has answered.
        raise
    except Unavailable as error:
        remedy = "the cluster may have admitted this host; run the same command again to finish"
        raise OutcomeUnknown(error.message, subject=error.subject, remedy=remedy) from error


def _dial(
    address: Address,
    origin: str,
    presented: bytes,
    token: Token,
    hello: Mapping[str, Any],
    progress: Callable[[str], None],
) -> tuple[bytes, TlsStream]:
    """Connect to the host at `address`, verifying it against its root. Return that root and the connection.

    `origin` is the local address to connect from. `presented` is the root from the host's greeting, which must be the
    token's root or a proven successor.
    """

    def dial(root: bytes) -> tuple[bytes, TlsStream]:
        _check_root(address, origin, root, token, hello, progress)
        return root, dial_rooted(address, root, hello, origin=origin)

    try:
        return dial(presented)
    except (Refused, Rejected) as error:
        reason = error.reason if isinstance(error, Refused) else error.code
        # A host that does not know the token's root is not greeted again, which would count against its rate limit.
        is_foreign = isinstance(error.__cause__, Rejected) and error.__cause__.code == CHAIN_UNKNOWN
        if is_foreign or reason not in ("untrusted", "fingerprint"):
            raise
        latest = request_greeting(address, origin)["root"]
        if latest == presented:
            raise
    # The host has switched to a later generation since its greeting, which happens soon after a change of members.
    return dial(latest)


def _check_root(
    address: Address, origin: str, root: bytes, token: Token, hello: Mapping[str, Any], progress: Callable[[str], None]
) -> None:
    """Raise `Rejected` unless `root` is the token's root or a successor of it.

    `root` is the one that the host at `address` presented.
    """
    root_hash = certificate_hash(root)
    where = sockets.text(address)
    if root_hash == token.root_hash:
        progress("the root matches the token")
        return
    try:
        links = _from_token(token, request_chain(address, token.root_hash, hello, origin=origin))
    except Rejected as error:
        if error.code != CHAIN_UNKNOWN:
            raise
        raise rejected(
            "fingerprint",
            f"the host at {where} does not belong to the token's cluster: "
            f"the token names root {token.root_hash.hex()}, the host shows {root_hash.hex()}",
            subject=where,
            remedy="check the address, and that the token is a recent one",
        ) from error
    newest = manifest_chain.verify(links)
    # The chain's last root may be pending, in which case the host still presents the previous one.
    chained_hashes = [certificate_hash(link.root) for link in links if link.root]
    if root_hash not in chained_hashes[-2:]:
        raise rejected(
            "fingerprint",
            f"the host at {where} shows root {root_hash.hex()}, which is not at the end of the chain of manifests",
            subject=where,
            remedy="ask another member",
        )
    progress(f"the token's root was replaced: followed {len(links) - 1} manifests to generation {newest.generation}")


def _from_token(token: Token, links: Sequence[ManifestLink]) -> list[ManifestLink]:
    return manifest_chain.first_of(links, token.root_hash)


# ---- the data directory of a joiner


def _earlier_result(path: Path, arguments: list[Value]) -> Joined | None:
    """Return the result of a completed join into `path` with the same `arguments`, if any. Its node may be running."""
    node = read_object(path / "node.json") if is_dir(path) else None
    if node is None or node.get(JOINED_WITH) != arguments or exists(path / "join.json"):
        return None
    if read_state(path) in (HostState.REMOVED, HostState.DESTROYING):
        return None
    return stored_result(path, node)


def stored_result(path: Path, node: Mapping[str, Any]) -> Joined:
    """Return the result of the join that has created the member in `path`, whose node.json is `node`."""
    trust = Keystore(DataDirectory.look(path), node["cluster_id"], node["node_id"]).trust()
    names = sorted({node["name"], *(peer.name for peer in trust.peers.values())})
    backup = str(path.absolute() / node[FORMER_BACKUP]) if FORMER_BACKUP in node else ""
    replaced = read_object(Path(backup + REPLACED_SUFFIX)) if backup else None
    return Joined(node["node_id"], node["cluster_id"], node["cluster"], trust.presented, names, backup, replaced or {})


def _begin_directory(path: str | os.PathLike[str]) -> DataDirectory:
    """Open a new data directory, or one left unfinished by an earlier attempt to join."""
    try:
        return DataDirectory.begin(path, lambda root: exists(root / "join.json"))
    except StorageRefusal as error:
        if os.path.exists(Path(path, "node.json")) and read_state(path) is HostState.MEMBER:
            error.remedy = f"stop the node in {path} and add --keep-data, or delete it with {reuse_command(path)}"
        raise


def _begin_attempt(directory: DataDirectory, token_id: str) -> str:
    """Return the node id for this join attempt. A different token starts a new attempt, with a new id and key."""
    earlier = read_object(directory.path / "join.json")
    if earlier is not None:
        if earlier.get("token") == token_id and isinstance(earlier.get("node_id"), str):
            return str(earlier["node_id"])
        Keystore(directory, "", "").forget([UNNUMBERED])
    node_id = str(uuid.uuid4())
    supersede_archive(directory.path)
    directory.write("join.json", json.dumps({"token": token_id, "node_id": node_id}).encode())
    return node_id


def store_member(
    bundle: Bundle,
    directory: DataDirectory,
    keystore: Keystore,
    node_id: str,
    node: dict[str, Any],
    known_part: Callable[[Sequence[ManifestLink]], list[ManifestLink]],
) -> Joined:
    """Verify the bundle and store it, turning `directory` into a member's data directory.

    node.json is written after the certificates, so a directory that has it is complete. See `Bundle.store` for
    `known_part`.
    """
    info = bundle.info
    if root := bundle.roots.get(bundle.generation):
        verify_leaf(bundle.certificate, root)  # A new member must not start with an expired certificate.
    own_row = next((member for member in bundle.members if member.node_id == node_id), None)
    if own_row is None:
        raise FrameError("the bundle does not name the node that has joined", subject="bundle")
    bundle.store(keystore, node_id, known_part)
    if hash_seed.is_record(bundle.hash_seed):
        directory.write(hash_seed.FILE, bundle.hash_seed)
    directory.write_node(node | cluster_fields(info, node_id, (own_row.host, own_row.port)))
    keystore.forget([UNNUMBERED])
    (directory.path / "join.json").unlink(missing_ok=True)
    names = sorted(member.name for member in bundle.members)
    return Joined(node_id, info.cluster_id, info.name, bundle.generation, names)


# ---- joining through files


@dataclass(frozen=True, slots=True)
class JoinRequestFile:
    """Content of a request file."""

    node_id: str
    name: str
    host: str
    port: int
    product: str
    schema: int
    realm: str
    machines: Mapping[str, int]
    features: list[str]
    request: bytes
    """The certificate request, in PEM format."""

    def joiner(self, token_id: str) -> list[Value]:
        """Return the `joiner` argument for the `begin` command."""
        about = [self.node_id, self.name, self.host, self.port, self.product, self.schema, self.realm, token_id]
        return [*about, request_hash(self.request), self.request]

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Self:
        """Build a request from a mapping of its fields. Raises `Rejected` if they are malformed."""
        if set(values) != {declared.name for declared in fields(cls)}:
            raise _invalid_request_file()
        # All other fields are strings.
        kinds = {"port": int, "schema": int, "machines": dict, "features": list, "request": bytes}
        for name, value in values.items():
            if not isinstance(value, kinds.get(name, str)) or isinstance(value, bool):
                raise _invalid_request_file()
        return cls(**values)


def write_request(
    path: str | os.PathLike[str],
    file: str | os.PathLike[str],
    *,
    name: str,
    listen: Address,
    advertise: Address,
    product: str,
    machines: Mapping[str, int],
    features: Sequence[str] = (),
    realm: str = "standalone",
    firewall: Mapping[str, Any] | None = None,
    mail: bool = True,
) -> JoinRequestFile:
    """Start setting up `path` as a new member's data directory, and write its join request to `file`.

    The operator carries that file to a member. Calling this again with the same directory rewrites the request for the
    same key. Raises `Rejected` or `StorageRefusal`.
    """
    check_new_name(name)
    check_address(*advertise)
    with as_owner(), _begin_directory(path) as directory:
        node_id = _begin_attempt(directory, BY_FILE)
        keystore = Keystore(directory, "", node_id)
        pem = keystore.request(UNNUMBERED)
        request = JoinRequestFile(
            node_id, name, *advertise, product, SCHEMA, realm, dict(machines), checked(features), pem
        )
        directory.write("request.json", json.dumps(own_fields(name, listen, product, firewall, mail=mail)).encode())
        key = keystore.keys().get(UNNUMBERED)
        if key is None:
            raise damaged(directory.certificates(UNNUMBERED), "there is no key for the request")
        about = asdict(request)
    with refusals(Path(file)):
        signature = sign(key, pack([REQUEST_CONTEXT, about]))
        Path(file).write_bytes(pack([REQUEST_CONTEXT, about, public_key(key), signature]))
    return request


def read_request(content: Value) -> JoinRequestFile:
    """Parse a request file's content. Raises `Rejected` when it is malformed or not signed by the request's own key."""
    if not isinstance(content, bytes):
        raise _invalid_request_file()
    try:
        context, about, public, signature = unpack(content)
        request = JoinRequestFile.of(about)
        pin = request_fingerprint(request.request)
    except (FrameError, ValueError, TypeError) as error:
        raise _invalid_request_file() from error
    if context != REQUEST_CONTEXT or not isinstance(public, bytes) or key_fingerprint(public) != pin:
        raise _invalid_request_file()
    verify_key(public, pack([REQUEST_CONTEXT, about]), signature)
    return request


def write_bundle(folder: str | os.PathLike[str], bundle: Value) -> None:
    """Write a bundle to files that can be carried to the joining host (see `request_certificate`).

    Args:
        folder: The folder for the files. It is created if it does not exist.
        bundle: The result of `node.certs.export`.

    Raises:
        StorageRefusal: The folder cannot be written.
        FrameError, Rejected: `bundle` is malformed.
    """
    parsed = Bundle.read(bundle)
    where = Path(folder)
    with refusals(where):
        where.mkdir(parents=True, exist_ok=True)
        (where / ROOT).write_bytes(parsed.roots[parsed.generation])
        (where / BUNDLE).write_bytes(pack(parsed.message()))


def import_bundle(path: str | os.PathLike[str], folder: str | os.PathLike[str]) -> Joined:
    """Complete the request that was made in `path` with the bundle in `folder`."""
    return store_bundle(path, read_bundle(folder), folder)


def read_bundle(folder: str | os.PathLike[str]) -> Bundle:
    """Return the bundle that `write_bundle` has written to `folder`. Raises `StorageRefusal` if there is none."""
    file = Path(folder) / BUNDLE
    try:
        with open_file(file) as opened:
            return Bundle.read(unpack(read_limited(opened, limits.CARRIED_BYTES, "export it again", str(file))))
    except OSError as error:
        remedy = f"in place of {folder}, specify the folder that `certs export` has written"
        raise StorageRefusal(
            f"the bundle cannot be read: {error.strerror}", subject=str(file), remedy=remedy
        ) from error
    except FrameError as error:
        text = f"the file is not a bundle: {error}"
        raise StorageRefusal(text, subject=str(file), remedy=f"export {file} again") from error


def imported_earlier(path: Path, bundle: Bundle) -> Joined | None:
    """Return the result of a completed import of `bundle` into `path`, if any."""
    node = read_object(path / "node.json")
    if node is None or exists(path / "join.json") or all(each.node_id != node["node_id"] for each in bundle.members):
        return None
    return stored_result(path, node)


def store_bundle(path: str | os.PathLike[str], bundle: Bundle, folder: str | os.PathLike[str]) -> Joined:
    """Like `import_bundle`, for a bundle that was read from `folder`."""
    file = Path(folder) / BUNDLE
    with as_owner(), DataDirectory.open(path) as directory:
        node = read_object(directory.path / "request.json")
        attempt = read_object(directory.path / "join.json")
        if node is None or attempt is None:
            raise StorageRefusal(
                "no request was made in this directory",
                subject=str(path),
                remedy=f"first make one in {path} with `raftcluster certs request FILE`",
            )
        node_id = attempt.get("node_id")
        if not isinstance(node_id, str):
            raise damaged(directory.path / "join.json", "it has no node id")
        if all(member.node_id != node_id for member in bundle.members):
            raise rejected(
                "wrong-bundle",
                "the bundle is for another host",
                subject=str(file),
                remedy=f"use the bundle for this host in place of {file}",
            )
        keystore = Keystore(directory, bundle.info.cluster_id, node_id)
        joined = store_member(bundle, directory, keystore, node_id, node, _trust_whole_chain)
        (directory.path / "request.json").unlink()
    return joined


def _trust_whole_chain(links: Sequence[ManifestLink]) -> list[ManifestLink]:
    """Return the whole chain as trusted, because a host that joins through files has no token to check it against.

    Raises `Rejected` if the first link has a root that did not sign its manifest.
    """
    if links and links[0].root:
        manifest_chain.check_root(links[0])
    return list(links)


def _invalid_request_file() -> Exception:
    return rejected(
        "malformed", "not a valid request file", remedy="create one on the new host: raftcluster certs request FILE"
    )
