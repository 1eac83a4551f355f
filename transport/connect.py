"""Outgoing connections. A member presents its certificate, and a host that wants to join connects without one.

The `origin` argument is the preferred source host, which is normally the host that the caller listens on. See
`sockets.dial` for how it is used. A running node passes its `MemberResolver.addresses` as `resolve`.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any

from raftcluster.errors import Refusal, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.closing import closed_on_error
from raftcluster.transport import certificates, handshake, sockets, tls
from raftcluster.transport.handshake import JOIN, RAFT
from raftcluster.transport.ports import Address, Peer
from raftcluster.transport.refusals import Refused
from raftcluster.transport.sockets import Resolve, Socket
from raftcluster.transport.stream import TlsStream
from raftcluster.transport.tls import Channel
from raftcluster.transport.trust import PeerConnection, Trust


def dial_member(
    trust: Trust,
    node_id: str,
    kind: str,
    on_socket: Callable[[Socket], None],
    origin: str = "",
    resolve: Resolve | None = None,
) -> PeerConnection:
    """Open a connection of `kind` to a member within `HANDSHAKE_SECONDS`. `on_socket` is passed to `sockets.dial`.

    Raises `Refused` if either side refuses, and `OSError` or `Unavailable` if the member cannot be reached.
    """
    peer = trust.peers.get(node_id)
    if peer is None:
        raise Refused("not-a-member", f"{trust.label(node_id)} is not a member", subject=node_id)
    try:
        return _dial_member(trust, peer, kind, on_socket, origin, resolve)
    except Refused as refused:
        if refused.reason == "untrusted" and not refused.by_peer:
            _check_cluster(trust, peer.address, origin, resolve)
        raise


def _check_cluster(trust: Trust, address: Address, origin: str, resolve: Resolve | None) -> None:
    """Ask a peer with an untrusted root for its cluster id, in order to give a clearer error than "untrusted".

    Raises `Refused` if the peer belongs to another cluster, or to none. Otherwise it has missed a generation, and may
    know none of the present members, so it is told this node's port. It can ask for its readmission there.
    """
    try:
        stream = _dial(address, origin, tls.unverified(), resolve=resolve)
    except Unavailable, Rejected, Refusal:
        return
    theirs = stream.greeting.get("cluster")
    with closing(stream), suppress(OSError, Unavailable):
        ours = trust.hello(JOIN)
        if theirs == trust.cluster_id and handshake.PORT in stream.greeting:  # A node of 3.0 would expect a join.
            about = {name: value for name, value in ours.items() if name in ("product", "schema", handshake.PORT)}
            stream.send(handshake.hello(trust.cluster_id, JOIN, about))
    if theirs == handshake.NO_CLUSTER:
        raise Refused(
            "untrusted", f"{sockets.text(address)} has an empty data directory", subject=sockets.text(address)
        )
    if isinstance(theirs, str) and theirs != trust.cluster_id:
        raise Refused(
            "cluster",
            f"{sockets.text(address)} answers as cluster {handshake.printable(theirs)}, "
            f"but this node belongs to {trust.cluster_id}",
            subject=sockets.text(address),
            remedy="give each cluster on a host its own port, or give the members the correct address",
        )


def _dial_member(
    trust: Trust, peer: Peer, kind: str, on_socket: Callable[[Socket], None], origin: str, resolve: Resolve | None
) -> PeerConnection:
    deadline = time.monotonic() + limits.HANDSHAKE_SECONDS
    node_id = peer.node_id
    credentials = trust.credentials
    stream = TlsStream(sockets.dial(peer.address, deadline, on_socket, origin, resolve), credentials.client_channel())
    with closed_on_error(stream):
        stream.handshake(deadline)
        certificate = credentials.verify(stream.channel)
        if certificate is None:
            raise Refused("certificate-required", f"{peer.label} did not send a certificate", subject=node_id)
        if certificate.subject.node_id != node_id:
            raise Refused(
                "other-node",
                f"{sockets.text(peer.address)} answers as {trust.label(certificate.subject.node_id)}",
                subject=node_id,
            )
        trust.admit(certificate)
        is_reverse = kind == RAFT and trust.node_id < node_id
        ours = trust.hello(kind) | (handshake.REVERSE if is_reverse else {})
        stream.send(ours, deadline - time.monotonic())
        theirs = handshake.check_hello(ours, stream.receive(deadline - time.monotonic()), (kind,))
    stream.authenticated(certificate, peer.label)
    stream.certificate = credentials.identity.certificate
    stream.decoder.lift_limits()
    return PeerConnection(stream, certificate, theirs, credentials.identity.generation, dialled=True)


def dial_untrusted(
    address: Address,
    hello: Mapping[str, Any] | None = None,
    *,
    origin: str = "",
    on_connecting: Callable[[Callable[[], None]], None] = lambda abort: None,
    resolve: Resolve | None = None,
) -> TlsStream:
    """Connect without trusting the server. This is the first step of joining.

    `stream.greeting["root"]` is the root (PEM) that the server claims to have. Nothing is sent after the TLS handshake
    unless `hello` is given (see `dial_rooted`). With `hello`, the caller may make public queries. The answers must be
    self-authenticating, as endorsed manifests are, or be checked against a token.

    `on_connecting` receives a function that another thread can call to abort the attempt. Raises `Unavailable`,
    `LinkRefused`, `FrameError`, or `Rejected` for an invalid certificate.
    """
    stream = _dial(address, origin, tls.unverified(), on_connecting, resolve)
    with closed_on_error(stream):
        if not isinstance(stream.greeting["root"], bytes):
            raise Refused(
                "hello", f"{sockets.text(address)} did not send a root certificate", subject=sockets.text(address)
            )
        if hello is not None:
            _exchange_hellos(stream, stream.greeting["cluster"], hello)
    return stream


def dial_any_cluster(address: Address, origin: str = "") -> TlsStream:
    """Connect to a node of any cluster and product, for a public query.

    Our hello echoes the cluster and product that the other node states. Raises the same errors as `dial_untrusted`.
    """
    stream = _dial(address, origin, tls.unverified())
    with closed_on_error(stream):
        about = {name: stream.greeting.get(name) for name in ("product", "schema")}
        _exchange_hellos(stream, stream.greeting.get("cluster"), about)
    return stream


def dial_rooted(
    address: Address,
    root: bytes,
    hello: Mapping[str, Any],
    *,
    origin: str = "",
    check_dates: bool = True,
    resolve: Resolve | None = None,
) -> TlsStream:
    """Connect to a node whose certificate was issued by `root` (PEM). This is the second step of joining.

    `hello` contains the joiner's product and schema. `stream.peer` and `stream.peer_certificate` identify the node. A
    member that asks for readmission turns `check_dates` off. Raises the same errors as `dial_untrusted`.
    """
    stream = _dial(address, origin, tls.rooted(root, check_dates=check_dates), resolve=resolve)
    with closed_on_error(stream):
        try:
            assert stream.peer_certificate is not None, "TLS has required one"
            subject = certificates.verify_leaf(stream.peer_certificate, root, check_dates=check_dates)
            _exchange_hellos(stream, subject.cluster_id, hello)
        except Rejected as error:
            raise Refused("certificate", error.message, subject=error.subject, remedy=error.remedy) from error
    stream.peer = subject.node_id
    return stream


def _dial(
    address: Address,
    origin: str,
    channel: Channel,
    on_connecting: Callable[[Callable[[], None]], None] = lambda abort: None,
    resolve: Resolve | None = None,
) -> TlsStream:
    """Connect without a client certificate and receive the server's greeting."""
    deadline = time.monotonic() + limits.HANDSHAKE_SECONDS
    where = sockets.text(address)
    try:
        sock = sockets.dial(
            address, deadline, lambda sock: on_connecting(partial(sockets.abort, sock)), origin, resolve
        )
    except OSError as error:
        remedy = "is raftcluster running there?"
        if isinstance(error, TimeoutError) and (sources := sockets.sources(origin, address[0], resolve)):
            remedy += f" Its firewall must allow {sources}, from which this host connects: invite NAME --address"
        raise Unavailable(f"cannot reach {where}: {error}", subject=where, remedy=remedy) from error
    stream = TlsStream(sock, channel)
    with closed_on_error(stream):
        try:
            stream.handshake(deadline)
        except OSError as error:
            raise Unavailable(f"{where} does not answer: {error}", subject=where) from error
        stream.decoder.lift_limits()  # The greeting of a cluster with many generations is longer than `HELLO_BYTES`.
        greeting = stream.receive(deadline - time.monotonic())
        if isinstance(greeting, dict) and "refused" in greeting:
            raise handshake.refusal(greeting)
        if not isinstance(greeting, dict) or not {"root", "cluster"} <= greeting.keys():
            raise Refused("hello", f"{where} is not a raftcluster node", subject=where)
        stream.greeting = greeting
        der = channel.peer_certificate()
        stream.peer_certificate = certificates.pem_of(der) if der else None
    return stream


def _exchange_hellos(stream: TlsStream, cluster_id: str, about: Mapping[str, Any]) -> None:
    ours = handshake.hello(cluster_id, JOIN, about)
    handshake.check_hello(ours, stream.greeting, (JOIN,))
    stream.send(ours)
    handshake.check_hello(ours, stream.receive(limits.HANDSHAKE_SECONDS), (JOIN,))
