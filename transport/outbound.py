"""Sends data over TCP, TLS or UDP to servers outside the cluster, such as syslog receivers.

These servers send no acknowledgments. The only sign that a server has read everything is that it closes its side during
`finish`.
"""

import time
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from raftcluster.errors import Unavailable
from raftcluster.internal.closing import closed_on_error
from raftcluster.transport import sockets, tls
from raftcluster.transport.ports import Address
from raftcluster.transport.sockets import Socket

_SLICE_SECONDS: Final = 0.5
"""Interval at which `send` calls its `waits` callback while the server is not reading."""
_MAX_READS: Final = 16
"""Maximum number of reads in one call to `ended`, because a server may send endlessly."""


class Files(NamedTuple):
    """Paths of the PEM files for a TLS connection. An empty path means that there is no such file."""

    ca: str = ""
    """The trusted roots. Defaults to those of the operating system."""
    certificate: str = ""
    """The client certificate."""
    key: str = ""
    """The client's private key. By default, the key is read from the certificate file."""


class Outbound:
    """A connection to an external server. Raises `OSError` on failure. Only one thread at a time may use it."""

    def __init__(self, sock: Socket) -> None:
        self._socket = sock

    def send(self, messages: Iterable[bytes], waits: Callable[[], bool]) -> None:
        """Send all of the messages. Over UDP, each message is one datagram.

        While the server is not reading, `waits` is called repeatedly. If it returns False, give up and raise `OSError`.
        """
        # With a timeout, Python would make an extra system call per message to check that the socket is writable.
        self._socket.settimeout(0.0)
        for message in messages:
            rest = memoryview(message)
            while rest:
                try:
                    rest = rest[self._socket.send(rest) :]
                except tls.WOULD_BLOCK:
                    rest = rest[self._send_when_ready(rest, waits) :]

    def _send_when_ready(self, data: memoryview, waits: Callable[[], bool]) -> int:
        """Wait until the socket accepts some of `data`, and return the number of bytes sent."""
        self._socket.settimeout(_SLICE_SECONDS)
        try:
            while True:
                try:
                    return self._socket.send(data)
                except TimeoutError:
                    if not waits():
                        raise ConnectionAbortedError("giving up: the receiver is not reading") from None
        finally:
            self._socket.settimeout(0.0)

    def ended(self) -> str | None:
        """Return the reason why the connection has ended, or None while it is open. This never blocks."""
        self._socket.settimeout(0.0)
        try:
            for _ in range(_MAX_READS):
                if not self._socket.recv(4_096):
                    return "the receiver has closed the connection"
        except tls.WOULD_BLOCK:
            pass
        except OSError as error:
            return error.strerror or str(error)
        return None

    def pending(self) -> int:
        """Return the number of sent bytes that the server's host has not acknowledged. TCP and TLS only."""
        return sockets.unacknowledged(self._socket)

    def finish(self, seconds: float) -> bool:
        """Shut down the sending side. Return True if the server reads everything and closes within `seconds`."""
        end = time.monotonic() + seconds
        try:
            self._socket.settimeout(seconds)
            tls.finish(self._socket)
            sockets.finish_sending(self._socket)
            while (left := end - time.monotonic()) > 0:
                self._socket.settimeout(left)
                if not self._socket.recv(4_096):
                    return True
        except OSError:
            return False
        return False

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


def dial(
    kind: str, address: Address, files: Files, name: str, seconds: float, on_socket: Callable[[Socket], None]
) -> Outbound:
    """Connect to `address` using the protocol `kind`: udp, tcp or tls.

    `name` is the name expected in the server's certificate. `on_socket` receives each socket before it connects, so
    that another thread can pass it to `sockets.abort`. Raises `OSError` or `Unavailable`.
    """
    deadline = time.monotonic() + seconds
    sock = sockets.dial_external(address, kind == "udp", deadline, on_socket)
    if kind == "tls":
        with closed_on_error(sock):
            sock.settimeout(max(0.001, deadline - time.monotonic()))
            sock = tls.connect_external(sock, name, files, on_socket)
    return Outbound(sock)


def describe(error: Exception) -> str:
    """Return a message for an error raised by this module."""
    if isinstance(error, Unavailable):
        return error.message
    if isinstance(error, OSError):
        return tls.reason(error) or error.strerror or str(error) or type(error).__name__
    return str(error)
