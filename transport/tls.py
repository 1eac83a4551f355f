"""TLS 1.3 with mutual authentication. This is the only module that imports `ssl`.

Between nodes, TLS runs over memory buffers (`ssl.MemoryBIO`) rather than over the socket itself. As a result, a partial
write never has to be retried with the same buffer, and no plaintext stays pending inside TLS while the socket is quiet.
Also, one system call moves up to 256 KiB instead of one record, and the same `Channel` serves both blocking streams and
polled links.

The TLS contexts of `Credentials` follow these rules:

* Each set of roots gets its own pair of contexts, because a root cannot be removed from a context.
* There are no session tickets, so that every connection is fully authenticated.
* Host names are not checked. A peer is identified by the URI in its certificate and by its pinned key.
* Among members, a certificate is valid as long as its generation is trusted and its key is pinned, regardless of its
  dates. Renewal needs links, so a cluster that was switched off until all its certificates expired, or that minted them
  while its clocks were ahead, could otherwise never renew them.
* The server requests a certificate, but also accepts a peer without one (`CERT_OPTIONAL`). Such a peer can only join
  or make public queries. An invalid certificate fails the handshake.

A TLS 1.3 client finishes its handshake before the server has verified the client's certificate. Only the server's
hello, read through the channel, proves that the certificate was accepted.

This module also sets up TLS for the web server and for connections to external servers. Both allow TLS 1.2.
"""

import contextlib
import os
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.closing import closed_on_error
from raftcluster.transport import certificates
from raftcluster.transport.memory_file import memory_file
from raftcluster.transport.ports import Identity, SubjectId
from raftcluster.transport.refusals import HungUp, Refused
from raftcluster.transport.sockets import Socket

_VERIFY_REASONS: Final = {
    9: "not-yet-valid",
    10: "expired",
    18: "untrusted",
    19: "untrusted",
    20: "untrusted",
    21: "untrusted",
}
"""Refusal reasons by OpenSSL X509_V_ERR_* code. Any other code maps to "certificate"."""

_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name."""

_ALERT_REASONS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "untrusted",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "expired",
    "SSLV3_ALERT_BAD_CERTIFICATE": "certificate",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "certificate",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "certificate",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "certificate-required",
    "TLSV1_ALERT_PROTOCOL_VERSION": "tls-version",
    "UNSUPPORTED_PROTOCOL": "tls-version",
    "WRONG_VERSION_NUMBER": "not-tls",
    "HTTP_REQUEST": "not-tls",
    "PACKET_LENGTH_TOO_LONG": "not-tls",
}
"""Refusal reasons by `SSLError.reason`. Any other value maps to "tls"."""


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """A peer's certificate that `Credentials.verify` has accepted."""

    pem: bytes
    subject: SubjectId
    pin: bytes


class Credentials:
    """An identity and the trusted roots, as a pair of TLS contexts. Immutable, so any thread may use it.

    Creating a context takes a millisecond, and a new generation replaces the roots three times on every node, often
    with no connection in between. Contexts are therefore created lazily. The exception is the client context of a new
    identity, which is created immediately to verify that the identity works.
    """

    def __init__(self, identity: Identity, roots: Sequence[bytes], before: Credentials | None = None) -> None:
        """Create credentials from `identity` and `roots`. `before` is the credentials that they replace, if any.

        Raises `Rejected` if the key, the certificate, the names and the roots do not match. Dates are not checked.
        """
        subject = certificates.subject_of(identity.certificate)
        if subject != SubjectId(identity.cluster_id, identity.generation, identity.node_id):
            raise Rejected(f"the certificate is for {subject}, not for {identity}", subject=str(subject))
        if not certificates.key_matches(identity.key, identity.certificate):
            raise Rejected("the private key does not match the certificate", subject=str(subject))
        self.identity = identity
        self.roots: dict[int, bytes] = {}
        for root in roots:
            cluster_id, generation = certificates.root_subject(root)
            if cluster_id != identity.cluster_id:
                raise Rejected(f"a root belongs to cluster {cluster_id}, not {identity.cluster_id}", subject=cluster_id)
            self.roots[generation] = root
        if identity.generation not in self.roots:
            raise Rejected(f"no root of generation {identity.generation}", subject=str(subject))
        if before is None or before.identity != identity:
            _ = self._client_context

    @cached_property
    def _server_context(self) -> ssl.SSLContext:
        return _context(
            ssl.PROTOCOL_TLS_SERVER, ssl.CERT_OPTIONAL, [*self.roots.values()], self.identity, check_dates=False
        )

    @cached_property
    def _client_context(self) -> ssl.SSLContext:
        return _context(
            ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED, [*self.roots.values()], self.identity, check_dates=False
        )

    @property
    def root(self) -> bytes:
        """The root (PEM) that issued this node's certificate."""
        return self.roots[self.identity.generation]

    def server_channel(self) -> Channel:
        """Return a new TLS channel for a connection that this node has accepted."""
        return Channel(self._server_context, server_side=True)

    def client_channel(self) -> Channel:
        """Return a new TLS channel for a connection that this node opens to a member."""
        return Channel(self._client_context, server_side=False)

    def verify(self, channel: Channel) -> PeerCertificate | None:
        """Verify and return the peer's certificate after the handshake, or return None if the peer sent none.

        TLS has already accepted a chain to any trusted root. This method also checks that the root belongs to the
        generation named in the certificate, and that the certificate is a node certificate. Raises `Refused` otherwise.
        """
        der = channel.peer_certificate()
        return None if der is None else self.verify_certificate(der)

    def verify_certificate(self, der: bytes) -> PeerCertificate:
        """Like `verify`, but for a certificate (DER) from any TLS connection."""
        try:
            pem = certificates.pem_of(der)
            subject = certificates.subject_of(pem)
            root = self.roots.get(subject.generation)
            if subject.cluster_id != self.identity.cluster_id:
                raise Refused(
                    "cluster", f"the certificate is for cluster {subject.cluster_id}", subject=subject.node_id
                )
            if root is None:
                raise Refused("untrusted", f"generation {subject.generation} is not trusted", subject=subject.node_id)
            certificates.verify_leaf(pem, root, check_dates=False)
            return PeerCertificate(pem, subject, certificates.fingerprint(pem))
        except Refused:
            raise
        except RaftclusterError as error:
            raise Refused("certificate", error.message, subject=error.subject, remedy=error.remedy) from error


def unverified() -> Channel:
    """Return a channel that presents no certificate and accepts any server, for the first step of joining."""
    return Channel(_context(ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_NONE), server_side=False)


def rooted(root: bytes, *, check_dates: bool = True) -> Channel:
    """Return a channel that presents no certificate and only accepts a server certificate issued by `root` (PEM).

    Used for the second step of joining.
    """
    return Channel(
        _context(ssl.PROTOCOL_TLS_CLIENT, ssl.CERT_REQUIRED, [root], check_dates=check_dates), server_side=False
    )


def web_context(certificate: os.PathLike[str], key: os.PathLike[str], roots: Sequence[bytes]) -> ssl.SSLContext:
    """Return the TLS context for the web server, whose clients may present a certificate issued by one of `roots`.

    Raises `OSError` if the files are unusable.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER, ssl.CERT_OPTIONAL, roots)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # Many load balancers' probes support nothing newer.
    context.load_cert_chain(certificate, key, password="")
    return context


def temporary_web_context(identity: Identity) -> ssl.SSLContext:
    """Return the TLS context for the web server of a host without a node. It requests no client certificate."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, ssl.CERT_NONE, identity=identity)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


Context = ssl.SSLContext

WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
"""The errors that a non-blocking socket raises when a read or write would block."""
HOST_ROOTS: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
)
"""The file of trusted roots on Debian, on Red Hat, on Fedora and on SUSE. Other distributions use one of these."""


def connect_external(
    sock: Socket, name: str, files: tuple[str, str, str], on_socket: Callable[[Socket], None]
) -> ssl.SSLSocket:
    """Start TLS with the external server `name` over a connected socket.

    `files` is an `outbound.Files` tuple. `on_socket` receives the wrapped socket, which replaces `sock` as the one to
    pass to `sockets.abort`. Raises `OSError`, including for unusable files.
    """
    ca, certificate, key = files
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if ca:
        context.load_verify_locations(cafile=ca)
    else:
        context.load_default_certs()
        # A Python that is not the distribution's, such as conda's, does not know where the host keeps its roots.
        if "SSL_CERT_FILE" not in os.environ and (bundle := next(filter(os.path.isfile, HOST_ROOTS), None)):
            context.load_verify_locations(cafile=bundle)
    if certificate:
        context.load_cert_chain(certificate, key or None, password="")  # A password prompt would hang forever.
    secured = context.wrap_socket(sock, server_hostname=name, do_handshake_on_connect=False)
    with closed_on_error(secured):
        on_socket(secured)
        secured.do_handshake()
    return secured


def finish(sock: Socket) -> None:
    """Send the TLS close alert, if the connection has TLS. Raises `OSError`."""
    if isinstance(sock, ssl.SSLSocket):
        with contextlib.suppress(ssl.SSLEOFError):  # Some servers close without an alert of their own.
            sock.unwrap()


def reason(error: OSError) -> str:
    """Return the description of a TLS error, or "" for any other error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the receiver's certificate: {error.verify_message}"
    return (error.reason or "").lower().replace("_", " ") if isinstance(error, ssl.SSLError) else ""


class Channel:
    """The TLS state of one connection, without its socket. Only one thread at a time may use it."""

    def __init__(self, context: ssl.SSLContext, *, server_side: bool) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self.is_drained = False
        """True if `read_into` has nothing to return until the next `feed`.

        The flag saves a futile read, whose `SSLWantReadError` would cost as much as a successful read.
        """

    def handshake(self) -> bool:
        """Advance the handshake, and return True once it is complete.

        Raises `Refused` if it fails. Whatever the outcome, `drain` may have bytes to send afterward.
        """
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise _translate_error(error) from error
        return True

    def feed(self, ciphertext: bytes | memoryview) -> None:
        """Add bytes that were received from the socket. Empty bytes mean that the connection has ended."""
        self.is_drained = False
        if ciphertext:
            self._incoming.write(ciphertext)
        else:
            self._incoming.write_eof()

    def read_into(self, room: memoryview) -> int:
        """Decrypt into `room` and return the number of bytes, which is 0 if more ciphertext is needed.

        Raises `ConnectionError` if the peer has closed the connection, and `Refused` for an alert or for bytes that are
        not TLS.
        """
        if self.is_drained:
            return 0
        try:
            count: int = self._tls.read(len(room), room)  # type: ignore[assignment]
        except ssl.SSLWantReadError:
            return 0
        except (ssl.SSLZeroReturnError, ssl.SSLEOFError) as error:
            raise ConnectionResetError("the peer has closed the connection") from error
        except ssl.SSLError as error:
            raise _translate_error(error) from error
        if count == 0:  # `ssl` reports a clean shutdown as an empty read.
            raise ConnectionResetError("the peer has closed the connection")
        self.is_drained = count < len(room) and not self._incoming.pending and not self._incoming.eof
        return count

    def write(self, plaintext: bytes | memoryview) -> None:
        """Encrypt `plaintext` for `drain`. Raises `ConnectionError` after the connection was closed."""
        try:
            self._tls.write(plaintext)
        except ssl.SSLError as error:
            raise ConnectionResetError("the connection has ended") from error

    def end(self) -> None:
        """Queue the TLS close alert. Unlike a TCP close, it cannot be forged."""
        try:
            self._tls.unwrap()
        except ssl.SSLError:  # We do not wait for the peer's own alert, or there is no session.
            return

    def drain(self) -> bytes:
        """Remove and return the encrypted bytes that are waiting to be sent."""
        return self._outgoing.read()

    def peer_certificate(self) -> bytes | None:
        """Return the peer's certificate (DER), verified or not, or None if it sent none."""
        return self._tls.getpeercert(binary_form=True)


def _context(
    protocol: int,
    verify: ssl.VerifyMode,
    roots: Sequence[bytes] = (),
    identity: Identity | None = None,
    *,
    check_dates: bool = True,
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = verify
    if not check_dates:
        context.verify_flags |= _NO_CHECK_TIME
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    if roots:
        context.load_verify_locations(cadata="\n".join(root.decode("ascii") for root in roots))
    if identity is not None:
        _load_identity(context, identity)
    return context


def _load_identity(context: ssl.SSLContext, identity: Identity) -> None:
    """Load the certificate and the key through an anonymous in-memory file.

    `ssl` can only read them from files, and the key must not be written to disk again.
    """
    try:
        with memory_file("raftcluster-identity", identity.certificate + b"\n" + identity.key) as descriptor:
            context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    except ssl.SSLError as error:
        raise Rejected(
            f"certificate or key of {identity} cannot be used: {error.reason}", subject=identity.node_id
        ) from error


def _translate_error(error: ssl.SSLError) -> Refused:
    if isinstance(error, ssl.SSLCertVerificationError):
        return Refused(
            _VERIFY_REASONS.get(error.verify_code, "certificate"),
            f"the peer's certificate: {error.verify_message}",
            remedy="check that it belongs to this cluster and an active generation, and that both clocks are correct",
        )
    if isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return HungUp()
    name = error.reason or "unknown error"
    reason, words = _ALERT_REASONS.get(name, "tls"), name.lower().replace("_", " ")
    if "_ALERT_" in name:
        return Refused.from_peer(reason, words, "see the peer's log")
    return Refused(reason, f"TLS: {words}", remedy="only TLS 1.3 is accepted here")
