"""Accepts connections, each on its own thread, with at most `HANDSHAKES` concurrent handshakes.

A stalled peer cannot lock others out. When all slots are taken, the oldest handshake is aborted once it has run for
`PRESSED_SECONDS`, and new connections wait in the kernel's backlog until then. One address gets at most
`HANDSHAKES_PER_HOST` slots. Beyond that, its own oldest handshake is aborted immediately, so that a flood from one
address does not delay the others.
"""

import os
import select
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import BackgroundTask
from raftcluster.transport import sockets
from raftcluster.transport.refusals import LOGGER
from raftcluster.transport.sockets import Socket

_NO_DESCRIPTORS_SECONDS: Final = 0.2
"""How long to pause after `accept` has failed, typically because the process is out of file descriptors."""
_IDLE_SECONDS: Final = 5.0
"""Poll timeout of the accept thread, so that it reports to its supervisor even if no connection arrives."""


class Listener:
    """Accepts connections on one thread, and runs `serve` for each of them on a new thread."""

    def __init__(self, socket: Socket, serve: Callable[[Socket, str, Callable[[], None]], None]) -> None:
        """Prepare to accept connections on `socket`, and to pass each to `serve(socket, host, on_authenticated)`.

        `serve` owns the accepted socket. Its handshake slot is freed when it calls `on_authenticated` or returns.
        """
        self._socket = socket
        self._serve = serve
        self._stop = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._stopping = False
        self._condition = threading.Condition()
        # Start time and host of each handshake in progress, by socket, oldest first.
        self._handshakes: dict[Socket, tuple[float, str]] = {}
        self._threads: set[threading.Thread] = set()
        self._accepting = BackgroundTask("accept", self._accept)
        self._poller = select.poll()  # `select` fails for descriptors above 1,023.
        self._poller.register(self._socket, select.POLLIN)
        self._poller.register(self._stop, select.POLLIN)

    def start(self) -> None:
        """Start accepting connections."""
        self._accepting.start()

    def close(self, timeout: float) -> None:
        """Stop accepting, abort the handshakes, and wait up to `timeout` seconds for the threads.

        Abort the established streams before calling this.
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
        """Run one step of the accept thread: wait for a connection and start its handshake."""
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
        """Wait for a free handshake slot. Return False if the listener is closing."""
        with self._condition:
            while not self._stopping and len(self._handshakes) >= limits.HANDSHAKES:
                oldest, (since, _) = next(iter(self._handshakes.items()))
                left = since + limits.PRESSED_SECONDS - time.monotonic()
                if left > 0:
                    self._condition.wait(left)
                else:
                    LOGGER.info("all %d handshake slots are in use; aborting the oldest handshake", limits.HANDSHAKES)
                    self._abort(oldest)
            return not self._stopping

    def _abort(self, sock: Socket) -> None:
        """Abort the handshake on `sock` and free its slot. The caller must hold `_condition`."""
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
            LOGGER.exception("cannot start a thread for a connection")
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
