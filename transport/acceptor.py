"""Handling of incoming connections: authenticate the peer, exchange hellos, and run the requested service."""

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final
from weakref import WeakSet

from raftcluster.codec import Value
from raftcluster.errors import FrameError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import host_of
from raftcluster.transport import handshake
from raftcluster.transport.handshake import JOIN, MEMBERS, RAFT, SNAPSHOT, STATUS, VERIFY
from raftcluster.transport.ports import Address
from raftcluster.transport.refusals import LOGGER, RefusalCounter, Refused
from raftcluster.transport.sockets import Socket
from raftcluster.transport.stream import TlsStream
from raftcluster.transport.tls import Credentials, PeerCertificate
from raftcluster.transport.trust import PeerConnection, Trust

_ADDRESSES: Final = 1_024
"""Maximum number of addresses that a `RateLimiter` tracks."""
_UNAUTHENTICATED: Final = "unauthenticated"
"""Name of the connection slot pool for peers without a certificate.

It is a separate pool, so that such peers cannot use up the slots of members.
"""


Handlers = Mapping[str, Callable[[TlsStream], None]]
"""The handler for each kind of connection, such as those in `handshake.KINDS`.

A handler runs on the stream's own thread, and the kind's number of slots limits how many run concurrently. A handler
may block, but only with a deadline. The stream is closed when the handler returns or raises.

`stream.peer` is the authenticated member. For `JOIN`, it is "" if the peer has no member certificate. Nothing that such
a peer sends is authenticated, its frames are limited to `HELLO_BYTES`, and the exchange times out after `JOIN_SECONDS`.
"""


class Acceptor:
    """Authenticates connections from `Listener`, and passes links to `on_link` and other streams to their handlers."""

    def __init__(
        self,
        trust: Trust,
        refusals: RefusalCounter,
        on_link: Callable[[PeerConnection], None],
        check_instance: Callable[[PeerConnection, float], None],
    ) -> None:
        """Set up the acceptor.

        `check_instance(connection, deadline)` raises `Refused` if the connection is from a clone of a linked member.
        """
        self._check_instance = check_instance
        self.handlers: Handlers = {}
        """Handlers by kind. Must be set before the first connection. A kind without a handler is refused."""
        self.caller: Address | None = None
        """See `Links.take_caller`."""
        self._trust = trust
        self._refusals = refusals
        self._on_link = on_link
        self._free_slots = {
            SNAPSHOT: limits.STREAMS,
            VERIFY: limits.VERIFY_STREAMS,
            STATUS: limits.OVERVIEW_STREAMS,
            JOIN: limits.JOIN_STREAMS,
            _UNAUTHENTICATED: limits.JOIN_STREAMS,
        }
        self._streams: WeakSet[TlsStream] = WeakSet()
        # Each member's newest snapshot stream.
        self._snapshots: dict[str, TlsStream] = {}
        self._rate = RateLimiter(limits.JOIN_BURST, limits.JOIN_PER_SECOND)
        self._lock = threading.Lock()
        self._closed = False

    def add_slots(self, slots: Mapping[str, int]) -> None:
        """Set the concurrency limits for additional kinds of connection. Call this before the first connection."""
        self._free_slots |= slots

    def serve(self, sock: Socket, host: str, on_authenticated: Callable[[], None]) -> None:
        """Serve a new connection from `host` until it ends. A link is passed to `on_link` instead.

        `on_authenticated` is called after the handshake, just before the handler runs. It is not called for a link.
        Errors caused by the peer are logged.
        """
        deadline = time.monotonic() + limits.HANDSHAKE_SECONDS
        credentials = self._trust.credentials
        stream = TlsStream(sock, credentials.server_channel())
        stream.certificate = credentials.identity.certificate
        try:
            stream.handshake(deadline)
            certificate = credentials.verify(stream.channel)
            if certificate is None:
                kind = self._greet_joiner(stream, credentials, host, deadline)
            else:
                kind = self._greet_member(stream, credentials, certificate, deadline)
            if kind != RAFT:
                with self._hold_slot(stream, kind if stream.peer else _UNAUTHENTICATED):
                    hello = self._hello_to_joiner() if certificate is None else self._trust.hello(kind)
                    stream.send(hello, deadline - time.monotonic())
                    on_authenticated()
                    self.handlers[kind](stream)
                stream.close()
        except Refused as refused:
            self._refuse(stream, refused)
        except FrameError as error:
            self._refuse(stream, Refused("frame", error.message))
        except (OSError, Unavailable) as error:
            if isinstance(error, TimeoutError) or isinstance(error.__cause__, TimeoutError):
                self._log_refusal(stream, Refused("timeout", str(error)))
            else:  # Port scans, health checks and peers that close early are not worth a warning.
                LOGGER.debug("connection from %s ended: %s", stream.address, error)
            stream.close()
        except BaseException:
            stream.close()
            raise

    def track(self, stream: TlsStream) -> None:
        """Track an outgoing stream, so that it is aborted when its peer is removed or the transport is closed."""
        with self._lock:
            self._streams.add(stream)
        self.revalidate()

    def revalidate(self) -> None:
        """Abort the streams of peers that are no longer members, or whose key is no longer pinned."""
        with self._lock:
            streams = list(self._streams)
        for stream in streams:
            try:
                if self._closed:
                    raise Refused("busy", "the node is stopping")
                if stream.member is not None:
                    self._trust.admit(stream.member)
            except Refused as refused:
                LOGGER.info(
                    "closing the stream with %s (%s): %s", self._trust.label(stream.peer), stream.address, refused
                )
                stream.abort()

    def close(self) -> None:
        """Abort all streams. A stream that is still being accepted is aborted once it gets its slot."""
        self._closed = True
        self.revalidate()

    def _greet_member(
        self, stream: TlsStream, credentials: Credentials, certificate: PeerCertificate, deadline: float
    ) -> str:
        """Exchange hellos with a member, and return the kind of connection. A link is passed to `on_link`."""
        peer = self._trust.admit(certificate)
        stream.authenticated(certificate, peer.label)
        theirs = stream.receive(deadline - time.monotonic())
        kinds = (RAFT, JOIN) if handshake.is_reverse(theirs) else (RAFT, *self.handlers)
        theirs = handshake.check_hello(self._trust.hello(RAFT), theirs, kinds)
        if theirs["kind"] == RAFT:
            handshake.check_direction(peer.node_id, self._trust.node_id, self._trust.label)
        kind: str = RAFT if handshake.is_reverse(theirs) else theirs["kind"]
        connection = PeerConnection(stream, certificate, theirs, credentials.identity.generation, dialled=False)
        self._check_instance(connection, deadline)
        stream.decoder.lift_limits()
        if kind == RAFT:
            stream.send(self._trust.hello(RAFT), deadline - time.monotonic())
            self._on_link(connection)
        return kind

    def _greet_joiner(self, stream: TlsStream, credentials: Credentials, host: str, deadline: float) -> str:
        """Exchange hellos with a peer that has no certificate."""
        if not self._rate.take(host):
            raise Refused("rate", "too many connections without a certificate", remedy="wait a few seconds")
        ours = self._hello_to_joiner()
        stream.send({**ours, "root": credentials.root}, deadline - time.monotonic())
        stream.ends = time.monotonic() + limits.JOIN_SECONDS
        theirs = stream.receive(deadline - time.monotonic())
        if isinstance(theirs, dict) and theirs.get("kind") != JOIN and theirs.get("kind") in (*MEMBERS, *self.handlers):
            raise Refused("certificate-required", f"a {theirs['kind']!r} connection needs a certificate")
        stream.greeting = handshake.check_hello(ours, theirs, (JOIN,) if JOIN in self.handlers else ())
        if type(port := theirs.get(handshake.PORT)) is int and 0 < port < 65_536:
            self.caller = (host_of(stream.address), port)
            raise ConnectionAbortedError("a member has only left its address")
        return JOIN

    def _hello_to_joiner(self) -> dict[str, Value]:
        """Return this node's hello for a peer that has no certificate."""
        hello = self._trust.hello(JOIN)
        hello.pop(handshake.ROSTER, None)  # An attacker could use it to test guesses of the secret.
        hello.pop(handshake.HASH_SEED, None)
        return hello

    @contextmanager
    def _hold_slot(self, stream: TlsStream, kind: str) -> Iterator[None]:
        """Hold one of the connection slots for `kind` during the block. Raises `Refused` if none is free."""
        with self._lock:
            if self._free_slots[kind] == 0:
                raise Refused("busy", f"too many {kind} connections at once", remedy="try again later")
            self._free_slots[kind] -= 1
            self._streams.add(stream)
            older = self._snapshots.get(stream.peer) if kind == SNAPSHOT else None
            if kind == SNAPSHOT:
                self._snapshots[stream.peer] = stream
        if older is not None:  # As with links, the newest stream wins, so that no member can take all slots.
            older.abort()
        try:
            self.revalidate()  # The membership may have changed since the peer was admitted.
            yield
        finally:
            with self._lock:
                self._free_slots[kind] += 1
                self._streams.discard(stream)
                if self._snapshots.get(stream.peer) is stream:
                    del self._snapshots[stream.peer]

    def _refuse(self, stream: TlsStream, refused: Refused) -> None:
        self._log_refusal(stream, refused)
        stream.close_with(None if refused.by_peer else refused.frame())

    def _log_refusal(self, stream: TlsStream, refused: Refused) -> None:
        name = self._trust.label(stream.peer or refused.subject)
        host = host_of(stream.address) or "?"  # Omit the port, which differs for each connection.
        self._refusals.note(f"{name} from {host}" if name else host, refused)


class RateLimiter:
    """A rate limiter with one token bucket per key. Thread-safe.

    The least recently used keys are evicted.
    """

    def __init__(self, burst: float, per_second: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._burst = burst
        self._per_second = per_second
        self._level: dict[str, tuple[float, float]] = {}
        self._lock = threading.Lock()

    def take(self, key: str) -> bool:
        """Take a token from the bucket of `key`, and return False if none is left."""
        now = self._clock()
        with self._lock:
            level, since = self._level.pop(key, (self._burst, now))
            level = min(self._burst, level + (now - since) * self._per_second)
            allowed = level >= 1
            if len(self._level) >= _ADDRESSES:
                del self._level[next(iter(self._level))]
            self._level[key] = (level - 1 if allowed else level, now)
        return allowed
