"""Accepts connections, each on a thread of its own, with at most `HANDSHAKES` in their handshake at once.

A stalled peer cannot keep others out. When all slots are taken, the oldest handshake is aborted once it has had
`PRESSED_SECONDS`, and new connections wait in the kernel's backlog meanwhile. One address has at most
`HANDSHAKES_PER_HOST` slots, and its own oldest handshake is aborted at once, so that a flood from there delays no
other.
"""

from __future__ import annotations

import os
import select
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.background import BackgroundTask
from raftcluster.transport import sockets
from raftcluster.transport.refusals import LOGGER
from raftcluster.transport.sockets import Socket

_NO_DESCRIPTORS_SECONDS: Final = 0.2
"""Accepting pauses this long when the process has no file descriptors left."""
_IDLE_SECONDS: Final = 5.0
"""Without a connection a step ends after this time, which shows that the thread works."""


class Listener:
    """Accepts connections on one thread, and runs `serve` for each of them on a further thread."""

    def __init__(self, socket: Socket, serve: Callable[[Socket, str, Callable[[], None]], None]) -> None:
        """Prepare to accept connections at `socket`, and to pass each to `serve(socket, host, on_authenticated)`.

        That function owns the accepted socket, and calls `on_authenticated` after its handshake.
        """
        self._socket = socket
        self._serve = serve
        self._stop = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._stopping = False
        self._condition = threading.Condition()
        self._handshakes: dict[Socket, tuple[float, str]] = {}
        """Maps the socket of each running handshake to its starting time and its host. The oldest comes first."""
        self._threads: set[threading.Thread] = set()
        self._accepting = BackgroundTask("accept", self._accept)
        self._poller = select.poll()  # `select` fails for descriptors above 1,023.
        self._poller.register(self._socket, select.POLLIN)
        self._poller.register(self._stop, select.POLLIN)

    def start(self) -> None:
        """Begin to accept."""
        self._accepting.start()

    def close(self, timeout: float) -> None:
        """Stop accepting, abort the handshakes, and wait up to `timeout` seconds for the threads.

        End the established streams before you call this.
        """
        with self._condition:
            self._stopping = True
            self._condition.notify_all()
        os.eventfd_write(self._stop, 1)
        self._accepting.close()
        self._socket.close()
        os.close(self._stop)
        with self._condition:
            for sock in self._handshakes:
                sockets.abort(sock)
            threads = list(self._threads)
        deadline = time.monotonic() + timeout
        for thread in threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def _accept(self) -> float | None:
        """Wait for one connection, and begin its handshake. This is the step of the accept thread."""
        if not self._poller.poll(1000 * _IDLE_SECONDS):
            return 0.0
        if not self._wait_for_slot():
            return None
        try:
            accepted = sockets.accept(self._socket)
        except OSError as error:
            LOGGER.error("cannot accept a connection: %s", error)
            return _NO_DESCRIPTORS_SECONDS
        if accepted is not None:
            self._start_handshake(*accepted)
        return 0.0

    def _wait_for_slot(self) -> bool:
        """Wait until a further handshake may begin. Returns False if the listener is being closed."""
        with self._condition:
            while not self._stopping and len(self._handshakes) >= limits.HANDSHAKES:
                oldest, (since, _) = next(iter(self._handshakes.items()))
                left = since + limits.PRESSED_SECONDS - time.monotonic()
                if left > 0:
                    self._condition.wait(left)
                else:
                    LOGGER.info("all %d handshakes are taken: the oldest is aborted", limits.HANDSHAKES)
                    self._abort(oldest)
            return not self._stopping

    def _abort(self, sock: Socket) -> None:
        """End the handshake on `sock`, and free its slot. The caller must hold `_condition`."""
        del self._handshakes[sock]
        sockets.abort(sock)

    def _start_handshake(self, sock: Socket, address: tuple[str, int]) -> None:
        host = address[0]
        thread = threading.Thread(target=self._serve_one, args=(sock, host), name="raftcluster-handshake", daemon=True)
        with self._condition:
            same = [each for each, (_, other) in self._handshakes.items() if other == host]
            if len(same) >= limits.HANDSHAKES_PER_HOST:
                self._abort(same[0])
            self._handshakes[sock] = time.monotonic(), host
            self._threads.add(thread)
        try:
            thread.start()
        except RuntimeError:
            LOGGER.exception("no thread for a connection")
            self._release_slot(sock)
            self._threads.discard(thread)
            sock.close()

    def _serve_one(self, sock: Socket, host: str) -> None:
        try:
            self._serve(sock, host, partial(self._release_slot, sock))
        except Exception:  # noqa: BLE001 - A defect in a service ends its own connection only.
            LOGGER.exception("connection from %s failed", host)
        finally:
            self._release_slot(sock)
            with self._condition:
                self._threads.discard(threading.current_thread())

    def _release_slot(self, sock: Socket) -> None:
        with self._condition:
            self._handshakes.pop(sock, None)
            self._condition.notify_all()
