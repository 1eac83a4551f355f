"""The listener keeps accepting when the process runs out of descriptors."""

import errno
import os
import resource
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from queue import SimpleQueue

import pytest

from raftcluster.transport import sockets
from raftcluster.transport.listener import Listener
from raftcluster.transport.sockets import Socket
from tests.support.helpers import eventually

SELECTABLE = 1024
"""select(2) fails for descriptors from here on."""


@pytest.fixture
def high_descriptors() -> Iterator[None]:
    """Occupy all descriptors below `SELECTABLE`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert hard == resource.RLIM_INFINITY or hard >= 2 * SELECTABLE
    with ExitStack() as undo:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * SELECTABLE), hard))
        undo.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        while (taken := os.open("/dev/null", os.O_RDONLY)) < SELECTABLE:
            undo.callback(os.close, taken)
        os.close(taken)
        yield


def test_listener_keeps_accepting_after_file_descriptor_exhaustion(
    high_descriptors: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process that has run out of descriptors has descriptors with high numbers.

    The listener used to pause with `select`, which takes none beyond 1,023, and that ended the accepting thread.
    """
    failures, accept = [OSError(errno.EMFILE, "Too many open files")] * 2, sockets.accept
    accepted: SimpleQueue[str] = SimpleQueue()

    def failing_accept(listener: Socket) -> object:
        if failures:
            raise failures.pop()
        return accept(listener)

    def receive(sock: Socket, host: str, on_authenticated: Callable[[], None]) -> None:
        accepted.put(host)
        sock.close()

    monkeypatch.setattr(sockets, "accept", failing_accept)
    socket_ = sockets.listen(("127.0.0.1", 0))
    listener = Listener(socket_, receive)
    listener.start()
    try:
        with socket.create_connection(sockets.bound(socket_)):
            eventually(lambda: not accepted.empty(), what="the connection is let in")
            assert accepted.get() == "127.0.0.1"
            assert not failures
    finally:
        listener.close(60)
