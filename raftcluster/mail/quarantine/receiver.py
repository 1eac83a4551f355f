"""The LMTP server to which Postfix routes marked mail. `lmtp` speaks the protocol.

The server runs on its own thread, and uses a thread pool to store the messages. If the service restarts its node, the
server keeps its connections, and passes their messages to the next node (see `transport.handover`).
"""

import asyncio
import ipaddress
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import Refusal, Rejected, Removed, Unavailable
from raftcluster.internal.concurrency.jobs import Job, JobFailed
from raftcluster.internal.concurrency.supervision import SupervisedPart, Supervision
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.install_advice import extra_remedy
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.internal.waiting.aio import watch_loop
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.incoming import BUSY, Hold, Intake
from raftcluster.transport import sockets
from raftcluster.transport.handover import FormerServer, Handover
from raftcluster.transport.ports import Address

log = get_logger("raftcluster.quarantine")

_HOLDING_THREADS: Final = 8
"""Maximum number of received messages that are stored concurrently."""
_RETRY_SECONDS: Final = 0.1
_DRAIN_SECONDS: Final = 0.5


class _HoldRelay:
    """Passes each message to the node that is running, and waits for the next one if it has to. Thread-safe."""

    def __init__(self, handover: Handover) -> None:
        self._handover = handover
        self._changed = threading.Condition()
        self._hold: Hold | None = None
        self._running = 0

    def connect(self, hold: Hold | None) -> None:
        """Wait for the messages that the former node is storing, and pass the others to `hold` from now on."""
        with self._changed:
            self._hold = None
            self._changed.wait_for(lambda: not self._running)
            self._hold = hold

    def __call__(self, envelope: Envelope, message: bytearray) -> str:
        while True:
            was_postponing = self._handover.postpones()
            try:
                return self._try_once(envelope, message)
            except Unavailable, Removed:
                if not (was_postponing or self._handover.postpones()):
                    raise
            time.sleep(_RETRY_SECONDS)

    def _try_once(self, envelope: Envelope, message: bytearray) -> str:
        with self._changed:
            if (hold := self._hold) is None:
                raise Unavailable("the node is not running", subject="quarantine")
            self._running += 1
        try:
            return hold(envelope, message)
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()


class LmtpReceiver:
    """The LMTP server. It listens as soon as it is created, and answers once `start` is called.

    The constructor raises `Rejected`, `AddressInUse` or `MissingPrivilege` if it cannot listen on the address, and
    `Refusal` if it has an address but aiosmtpd is missing.
    """

    def __init__(self, address: Address | None, hold: Hold, probe: Callable[[], None], folder: Path) -> None:
        """Listen on `address`. Large messages are spooled to `folder` until it is their turn to be held.

        Without an address, the server only runs its `job`, for a node that gets its messages through `hold`.

        `probe` must raise an error whenever `hold` would fail. After a failure, `probe` is called repeatedly until mail
        can be held again.
        """
        self._connection_class = None if address is None else _load_protocol()
        self._thread = SupervisedPart("raftcluster-lmtp").new_thread(self._run)
        self._job = Job(Supervision.current().jobs, "the quarantine is not accepting mail", probe=self._probe)
        self._probe_holding = probe
        self._closing = threading.Lock()
        self._intake = Intake(folder, self._job)
        self._handover = Handover.current()
        self._listener: sockets.Socket | None = None
        if address is not None:
            (self._listener,) = self._handover.listen(sockets.text(address), lambda: [_listen_on_loopback(address)])
        self._hold = hold
        self._relay = self._handover.shared("lmtp", partial(_HoldRelay, self._handover))
        self._connections: dict[Any, None] = {}
        self._server: asyncio.Server | None = None
        self._is_closed = False
        self.address = self._listener and sockets.bound(self._listener)
        self._loop = asyncio.SelectorEventLoop()
        self._stop = asyncio.Event()

    @property
    def job(self) -> Job:
        """The job whose alarm says that the quarantine is not accepting mail."""
        return self._job

    def start(self) -> None:
        """Start accepting messages."""
        self._relay.connect(self._hold)
        self._thread.start()

    def close(self) -> None:
        """Wait for the captures in progress, and close all connections, unless they can wait for the next node.

        Idempotent and thread-safe.
        """
        with self._closing:
            if self._is_closed:
                return
            self._is_closed = True
            if not (self._handover.is_changing and self._thread.is_alive()):
                self._shut_down()
                return
            self._loop.call_soon_threadsafe(self._stop_accepting)
            # A service that goes on in a new process loses its connections, so let the open ones finish.
            end = time.monotonic() + _DRAIN_SECONDS
            while self._connections and not self._handover.is_node_ending() and time.monotonic() < end:
                time.sleep(_DRAIN_SECONDS / 50)
            self._relay.connect(None)
            former = FormerServer(self._shut_down, is_idle=lambda: not self._connections, retire=lambda: None)
            self._handover.dispose(former)

    def _shut_down(self) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        if self._thread.is_alive():
            self._thread.join()
        self._loop.close()
        if self._listener is not None:
            self._listener.close()
        self._job.close()

    def _probe(self) -> None:
        if self._intake.is_busy():
            raise JobFailed(BUSY)
        self._probe_holding()

    def _stop_accepting(self) -> None:
        if self._server is not None:
            self._server.close()

    def _run(self) -> None:
        self._loop.run_until_complete(self._serve())

    async def _serve(self) -> None:
        intake = self._intake
        deferrals = QuietLog(log)
        threads = ThreadPool(_HOLDING_THREADS, "raftcluster-holding")
        if self._connection_class is not None and self._listener is not None:
            shared = (self._relay, intake, deferrals, threads, self._job, self._loop, self._connections)
            self._server = await self._loop.create_server(partial(self._connection_class, *shared), sock=self._listener)
        loop_watch = self._loop.create_task(watch_loop(self._job))
        await self._stop.wait()
        loop_watch.cancel()
        self._stop_accepting()
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.sleep(0)  # Canceling a connection's task closes it, but only once the task has started.
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        threads.shutdown()


def _load_protocol() -> Callable[..., asyncio.BaseProtocol]:
    try:
        from raftcluster.mail.quarantine.lmtp import LmtpConnection
    except ModuleNotFoundError as error:
        remedy = extra_remedy("quarantine")
        raise Refusal(f"the quarantine needs {error.name}", subject="quarantine", remedy=remedy) from error
    return LmtpConnection


def _listen_on_loopback(address: Address) -> sockets.Socket:
    found = sockets.addresses(address[0])
    if not found or not all(ipaddress.ip_address(each).is_loopback for each in found):
        text = f"{sockets.text(address)} is not a loopback address, and LMTP has no authentication"
        raise Rejected(text, subject="quarantine", remedy=f"give 127.0.0.1:{address[1]}")
    return sockets.listen(address, "--quarantine")
