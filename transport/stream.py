"""A blocking connection with deadlines, for handshakes, joining, snapshots and other one-off exchanges."""

import contextlib
import time
from collections import deque
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.transport import frames, sockets
from raftcluster.transport.send_window import SendWindow
from raftcluster.transport.sockets import Socket
from raftcluster.transport.tls import Channel, PeerCertificate

_READ_BYTES: Final = 64 * limits.KIB
_LINGER_SECONDS: Final = 0.5
_LINGER_BYTES: Final = 64 * limits.KIB
_WINDOW_POLL_SECONDS: Final = 0.002
"""Polling interval while the send window is full, since the kernel does not signal when an ACK arrives."""


class TlsStream:
    """Sends and receives values over one TLS connection.

    This implements `extension.Stream`, which states the errors and the rules for threads. It also has the steps by
    which a connection is set up.
    """

    peer: str = ""
    """The peer's id from its verified certificate, or "" if it has none."""
    label: str = ""
    """The member's name for logs."""
    greeting: Value = None
    """The peer's first frame on a connection without a client certificate: its hello. A server adds "root" (PEM)."""
    peer_certificate: bytes | None = None
    """The peer's certificate (PEM). It is verified, except after `dial_untrusted` or `dial_any_cluster`."""
    certificate: bytes | None = None
    """The certificate (PEM) of this end of the connection."""
    member: PeerCertificate | None = None
    """The certificate by which the peer was admitted as a member, or None for other peers."""
    ends: float = float("inf")
    """Overall deadline, as a monotonic time. No call waits beyond it, whatever its own timeout."""

    def __init__(self, sock: Socket, channel: Channel) -> None:
        self.socket = sock
        self.channel = channel
        self.decoder = frames.Decoder()
        self.address = sockets.peer_address(sock)
        self._unread: deque[Value] = deque()
        self._window = SendWindow()

    def authenticated(self, certificate: PeerCertificate, label: str = "") -> None:
        """Record that the peer was admitted as the member with this certificate."""
        self.member = certificate
        self.peer = certificate.subject.node_id
        self.label = label or self.peer
        self.peer_certificate = certificate.pem

    def handshake(self, deadline: float) -> None:
        """Complete the TLS handshake before `deadline`, a monotonic time.

        Raises `Refused` or `OSError`; the latter is a `TimeoutError` if the deadline passes.
        """
        try:
            while not self.channel.handshake():
                self._write(deadline)
                self.channel.feed(self._read(deadline))
        finally:  # An alert must reach the peer, too: it carries the reason.
            self._write(deadline)

    def send(self, value: Value, timeout: float = limits.FRAME_SECONDS) -> None:
        """Send one value within `timeout` seconds, paced by the `SendWindow`."""
        try:
            self.channel.write(frames.encode(value))
            self._write_paced(time.monotonic() + timeout)
        except OSError as error:
            raise self._lost_error(error) from error

    def receive(self, timeout: float = limits.FRAME_SECONDS) -> Value:
        """Return the next value, which must be complete within `timeout` seconds."""
        deadline = time.monotonic() + timeout
        try:
            while not self._unread:
                if count := self.channel.read_into(self.decoder.room()):
                    self.decoder.advance(count)
                    self._unread.extend(self.decoder.values())
                else:
                    self.channel.feed(self._read(deadline))
        except OSError as error:
            raise self._lost_error(error) from error
        return self._unread.popleft()

    def take_unread(self) -> list[Value]:
        """Remove and return the decoded values that `receive` has not returned yet.

        Used by the link that takes over the connection.
        """
        values = list(self._unread)
        self._unread.clear()
        return values

    def close(self) -> None:
        """Close the connection, dropping unread values. Idempotent."""
        self.channel.end()
        with contextlib.suppress(OSError):  # The peer may have closed it already.
            self._write(time.monotonic())
        self.socket.close()

    def abort(self) -> None:
        """Make the thread that is using the stream fail immediately; that thread closes it. Thread-safe."""
        sockets.abort(self.socket)

    def close_with(self, value: Value = None) -> None:
        """Send a final `value`, unless it is None, and close.

        This keeps reading for a moment, because closing a socket with unread data resets the connection, and the value
        might be lost.
        """
        deadline = time.monotonic() + _LINGER_SECONDS
        with contextlib.suppress(OSError):  # The peer may have closed it already.
            if value is not None:
                self.channel.write(frames.encode(value))
            self._write(deadline)
            sockets.finish_sending(self.socket)
            left = _LINGER_BYTES
            while left > 0 and (data := self._read(deadline)):
                left -= len(data)
        self.socket.close()

    def _write(self, deadline: float) -> None:
        if data := self.channel.drain():
            self._send_all(data, deadline)

    def _write_paced(self, deadline: float) -> None:
        """Like `_write`, but paced by the `SendWindow`."""
        round_trips = sockets.round_trips(self.socket)
        if round_trips is None:
            self._write(deadline)
            return
        rest = memoryview(self.channel.drain())
        while rest:
            now = time.monotonic()
            if room := self._window.room(now, sockets.unacknowledged(self.socket), round_trips.least):
                self._send_all(rest[:room], deadline)
                rest = rest[room:]
            elif sockets.is_peer_full(self.socket):
                self._send_all(rest, deadline)  # The kernel buffers the rest, so both sides can send before receiving.
                return
            elif now >= min(deadline, self.ends):
                raise TimeoutError("too slow")
            elif sockets.has_ended(self.socket, _WINDOW_POLL_SECONDS):
                self._send_all(rest, deadline)  # Raises the kernel's error.
                return

    def _send_all(self, data: bytes | memoryview, deadline: float) -> None:
        self.socket.settimeout(max(0.001, min(deadline, self.ends) - time.monotonic()))
        self.socket.sendall(data, sockets.NO_SIGNAL)
        self._window.on_written(len(data))

    def _read(self, deadline: float) -> bytes:
        left = min(deadline, self.ends) - time.monotonic()
        if left <= 0:
            raise TimeoutError("too slow")
        self.socket.settimeout(left)
        return self.socket.recv(_READ_BYTES)

    def _lost_error(self, error: OSError) -> Unavailable:
        peer = f"{self.peer} ({self.address})" if self.peer else self.address
        named = f"{self.label} ({self.address})" if self.label else peer
        return Unavailable(
            f"connection to {named} lost: {str(error) or type(error).__name__}", subject=peer, remedy="try again"
        )
