"""A socket wrapper that tolerates interference from the surrounding application.

At any time, the application may fork, close all of its descriptors to daemonize, restore the default action of SIGPIPE,
or let gevent or eventlet monkey-patch the standard library.
"""

import _socket
import os
import select
from collections.abc import Collection, Sequence
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Final

from raftcluster.internal.system import forks

RECEIVE_BYTES: Final = 65_536
MAX_WAIT_SECONDS: Final = 3_600.0
"""Maximum timeout of a single wait. Longer waits are split up, because the system's timeouts are bounded."""
_SO_COOKIE: Final = 57
"""The Linux socket option that returns a socket's unique id."""


class GuardedSocket:
    """A non-blocking Unix socket. It is closed on garbage collection, and in a forked child."""

    def __init__(self, socket: _socket.socket) -> None:
        """Wrap `socket`, which is a raw `_socket.socket`.

        Libraries such as gevent do not patch that class, so the socket is not tied to any thread or event loop.
        """
        socket.setblocking(False)
        self._identity = _identity(socket)
        self._socket = socket
        # The function that created `_poll`. Once gevent replaces that function, `_poll` is no longer usable.
        self._make_poll: object = False
        # A gevent `poll` object belongs to the thread that created it, but any thread may use this socket next.
        if isinstance(getattr(select, "poll", None), BuiltinFunctionType):
            self._make_poll = select.poll
            self._poll = select.poll()
            self._poll.register(socket.fileno(), select.POLLIN)
        forks.on_fork(self, GuardedSocket.close)

    @classmethod
    def connect(cls, path: str) -> GuardedSocket:
        """Return a socket that is connected to `path`. Raises `OSError`."""
        socket = _socket.socket(_socket.AF_UNIX)
        try:
            socket.setblocking(False)
            socket.connect(path)
        except BaseException:
            socket.close()
            raise
        return cls(socket)

    @classmethod
    def adopt(cls, descriptor: int) -> GuardedSocket:
        """Return a socket that takes over `descriptor`."""
        return cls(_socket.socket(fileno=descriptor))

    @classmethod
    def pair(cls) -> tuple[GuardedSocket, GuardedSocket]:
        """Return two sockets that are connected to each other. Raises `OSError`."""
        first, second = _socket.socketpair()
        return cls(first), cls(second)

    def is_open(self) -> bool:
        """Return False if the socket is closed, even if the application closed it and its descriptor was reused."""
        try:
            if _identity(self._socket) == self._identity:
                return True
        except OSError as error:
            raise_if_from_handler(error)
        self._socket.detach()
        return False

    def fileno(self) -> int:
        """Return the descriptor, or -1 if the socket is known to be closed."""
        return self._socket.fileno()

    def send(self, data: bytes | bytearray) -> int | None:
        """Send as much as fits, and return the number of bytes sent, or None if the connection is closed."""
        try:
            return self._socket.send(data, _socket.MSG_NOSIGNAL)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise_if_from_handler(error)
            return None

    def receive(self, most_bytes: int = RECEIVE_BYTES) -> bytes | None:
        """Return the bytes that have arrived, which may be empty, or None if the connection is closed."""
        try:
            return self._socket.recv(most_bytes) or None
        except BlockingIOError:
            return b""
        except OSError as error:
            raise_if_from_handler(error)
            return None

    def wait(self, seconds: float) -> None:
        """Wait up to `seconds` for this socket to become readable. Cheaper than `wait_for_sockets`."""
        if getattr(select, "poll", None) is self._make_poll and 0 < seconds < MAX_WAIT_SECONDS:
            self._poll.poll(seconds * 1_000)
        else:
            wait_for_sockets((self,), None, seconds)

    def interrupt(self) -> None:
        """Shut down the connection, to wake any thread that is waiting on it."""
        if self.is_open():
            with suppress(OSError):
                self._socket.shutdown(_socket.SHUT_RDWR)

    def close(self) -> None:
        """Close this process's descriptor. In a forked child, this leaves the parent's connection open."""
        if self.is_open():
            self._socket.close()

    def __del__(self) -> None:
        # The constructor may have been interrupted, and at interpreter exit the modules may already be torn down.
        try:
            self.close()
        except AttributeError, TypeError:
            return


def _identity(socket: _socket.socket) -> bytes | int:
    """Return a value that uniquely identifies the socket at this descriptor. Raises `OSError` if there is none."""
    try:
        return socket.getsockopt(_socket.SOL_SOCKET, _SO_COOKIE, 8)  # Unlike `fstat`, this keeps the GIL.
    except OSError as error:  # Not a socket, or a sandbox kernel that lacks the option.
        raise_if_from_handler(error)
        return os.fstat(socket.fileno()).st_ino


def raise_if_from_handler(error: OSError) -> None:
    """Re-raise `error` if it came from a signal handler rather than from a system call.

    For example, SIGALRM handlers often raise `TimeoutError`, which is an `OSError`.
    """
    if error.errno is None or isinstance(error, TimeoutError):
        raise error


def wait_for_sockets(
    readable: Sequence[GuardedSocket], writable: GuardedSocket | None, seconds: float
) -> Collection[int]:
    """Wait until a socket in `readable` can be read, `writable` can be written, or `seconds` have passed.

    `writable`, if given, is one of the sockets in `readable`. Return the descriptors that may be ready. The function
    from the `select` module is looked up on every call, so that it yields to other greenlets once it is patched.
    """
    seconds = min(seconds, MAX_WAIT_SECONDS)
    descriptors = [socket.fileno() for socket in readable]
    if seconds <= 0 or -1 in descriptors:
        return descriptors
    if not hasattr(select, "poll"):  # eventlet removes it.
        select.select(descriptors, [] if writable is None else [writable.fileno()], [], seconds)
        return descriptors
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    if writable is not None:
        poll.modify(writable.fileno(), select.POLLIN | select.POLLOUT)
    return dict(poll.poll(seconds * 1_000))
