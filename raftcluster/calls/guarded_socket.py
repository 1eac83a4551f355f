"""A socket that stays harmless whatever the program around it does.

A program may fork, close all its descriptors to become a daemon, restore the default action of SIGPIPE, or have gevent
or eventlet patch the standard library at any time.
"""

from __future__ import annotations

import _socket
import os
import select
from collections.abc import Collection, Sequence
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Final

from raftcluster.internal import forks

RECEIVE_BYTES: Final = 65_536
MAX_WAIT_SECONDS: Final = 3_600.0
"""A longer wait is made in parts, because the system's time limits are bounded."""
_SO_COOKIE: Final = 57
"""With this option, Linux tells a socket's unique number."""


class GuardedSocket:
    """A Unix socket that never blocks. It is closed when it is collected, and in the child of a fork."""

    def __init__(self, socket: _socket.socket) -> None:
        """`socket` is of the class that no library patches, so that it belongs to no thread and no event loop."""
        socket.setblocking(False)
        self._identity = _identity(socket)
        self._socket = socket
        self._make_poll: object = False
        """This function has made `_poll`, which is of no use once gevent has replaced the function."""
        # An object of gevent's `poll` belongs to the thread that made it, but any thread may use this socket next.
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
    def pair(cls) -> tuple[GuardedSocket, GuardedSocket]:
        """Return two sockets that are connected to each other. Raises `OSError`."""
        first, second = _socket.socketpair()
        return cls(first), cls(second)

    def is_open(self) -> bool:
        """Return False if the socket is closed. If the program has closed it, its number may be another file's now."""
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
        """Send as much as fits, and return the number of bytes, or None if the connection has ended."""
        try:
            return self._socket.send(data, _socket.MSG_NOSIGNAL)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise_if_from_handler(error)
            return None

    def receive(self, most_bytes: int = RECEIVE_BYTES) -> bytes | None:
        """Return the bytes that have arrived, which may be none, or None if the connection has ended."""
        try:
            return self._socket.recv(most_bytes) or None
        except BlockingIOError:
            return b""
        except OSError as error:
            raise_if_from_handler(error)
            return None

    def wait(self, seconds: float) -> None:
        """Do as `wait_for_sockets` does for this socket alone, at less cost."""
        if getattr(select, "poll", None) is self._make_poll and 0 < seconds < MAX_WAIT_SECONDS:
            self._poll.poll(seconds * 1_000)
        else:
            wait_for_sockets((self,), None, seconds)

    def interrupt(self) -> None:
        """End the connection, so that a thread that waits for it wakes."""
        if self.is_open():
            with suppress(OSError):
                self._socket.shutdown(_socket.SHUT_RDWR)

    def close(self) -> None:
        """Close this process's descriptor. The parent of a fork keeps its connection."""
        if self.is_open():
            self._socket.close()

    def __del__(self) -> None:
        # The constructor may have been interrupted, and at the exit Python may have emptied the modules already.
        try:
            self.close()
        except (AttributeError, TypeError):
            return


def _identity(socket: _socket.socket) -> bytes | int:
    """Return what tells the socket at this descriptor from all others. Raises `OSError` if there is none."""
    try:
        return socket.getsockopt(_socket.SOL_SOCKET, _SO_COOKIE, 8)  # Unlike `fstat`, this keeps the GIL.
    except OSError as error:  # The descriptor is no socket, or the kernel is a sandbox's that lacks the option.
        raise_if_from_handler(error)
        return os.fstat(socket.fileno()).st_ino


def raise_if_from_handler(error: OSError) -> None:
    """Raise an error that is not the system's. A program's handler of SIGALRM often raises `TimeoutError`."""
    if error.errno is None or isinstance(error, TimeoutError):
        raise error


def wait_for_sockets(
    readable: Sequence[GuardedSocket], writable: GuardedSocket | None, seconds: float
) -> Collection[int]:
    """Wait until a socket can be read, or the one of them that is `writable` can be written, or `seconds` have passed.

    Return the descriptors that may be ready. The function of `select` is looked up each time, so that it lets other
    greenlets run once it is patched.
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
