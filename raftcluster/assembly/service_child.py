"""The child process of a `supervisor`: runs a `Service` for as long as the parent wants it and exists."""

import fcntl
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from raftcluster.assembly import process_protocol, service_process, watchdog
from raftcluster.assembly.service import DedicatedService
from raftcluster.internal.concurrency.threads import log_error, run_on_thread
from raftcluster.internal.reporting import log_relay
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.reporting.loggers import QueuedHandler, get_logger
from raftcluster.internal.system import forks, hash_seed
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.lifecycle.last_failure import noting_failure
from raftcluster.server.service_manager import ServiceManager
from raftcluster.transport import interpreter
from raftcluster.transport.sockets import Socket

log = get_logger("raftcluster.service")

ENDING_SECONDS: Final = 20
"""How long the process may outlive its program or its node. Giving up a vote takes up to half of this time."""
_PREDECESSOR_SECONDS: Final = ENDING_SECONDS + 10
"""How long a start waits for the node of a killed program, whose watchdog may be late on a busy host."""
_LOCK_LOOK_SECONDS: Final = 0.05
_STANDARD_INPUT: Final = 0
_PARENT_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


class Prepare(Protocol):
    """Prepares the process for the node in a directory, and returns the application as arguments of `Service`."""

    def __call__(self, directory: Path, app: str | None, *, is_serve: bool) -> dict[str, Any]: ...


class _Parent(ServiceManager):
    """The program that has started this process, which also passes notifications on to systemd. Thread-safe."""

    def __init__(self, reports: int) -> None:
        super().__init__(is_enabled=False)
        self._reports = reports
        self._sending = threading.Lock()
        self.is_gone = False

    def send(self, kind: process_protocol.Kind, value: object = None) -> bool:
        """Send a report. Return False if the program no longer exists."""
        if not self.is_gone:
            with self._sending, suppress(BrokenPipeError):
                process_protocol.send(self._reports, kind, value)
                return True
        return False

    def notify(self, state: str) -> None:
        self.send("notify", state)


class _ParentHandler(logging.Handler):
    """Sends records to the parent, and to `fallback` once the parent is gone. Only the log's queue calls it."""

    def __init__(self, parent: _Parent, fallback: logging.Handler) -> None:
        super().__init__()
        self._parent = parent
        self._fallback = fallback

    def handle(self, record: logging.LogRecord) -> bool:
        """Send the record without taking this handler's lock, for which Python would wait at exit."""
        return self._parent.send("log", log_relay.describe_record(record)) or bool(self._fallback.handle(record))


class _SupervisedService(DedicatedService):
    """A `Service` that notifies systemd through the parent, and can be replaced by one in a new process."""

    def __init__(self, path: Path, parent: _Parent, predecessor: Socket | None, arguments: dict[str, Any]) -> None:
        super().__init__(path, **arguments)
        self._service_manager = self._parent = parent
        self._predecessor = predecessor

    @property
    def has_ended(self) -> bool:
        """True once the node has ended by itself, and no other one follows in this process."""
        return self._own_end() is not None

    @property
    def is_outdated(self) -> bool:
        """True if the node has to go on in a new process."""
        return self._needs_new_process()

    def pass_on(self, successor: Socket) -> None:
        """After the `with` block, ask the parent for a new process, and hold the clients until that answers."""
        self._handover.pass_on(successor, partial(self._parent.send, "again"))

    def wait_for_teardown(self) -> None:
        """If the node is removing its data, wait until it has finished."""
        if (teardown := self._backend.teardown_thread()) is not None:
            teardown.join()


class ServiceChild:
    """Runs the service on the main thread. Two other threads wait for the parent's orders, and for its end."""

    def __init__(self, prepare: Prepare, fallback_log: logging.Handler) -> None:
        """Connect to the parent. `fallback_log` gets the records that are logged after the parent's end."""
        service_process.is_child = True
        reports, successor, *predecessor = descriptors = [*map(int, sys.argv[2:-1])]
        for each in descriptors:
            os.set_inheritable(each, False)
            os.set_blocking(each, True)  # The parent may run under gevent.
            forks.release(each)
        self._prepare = prepare
        self._parent = _Parent(reports)
        self._successor = Socket(fileno=successor)
        self._predecessor = Socket(fileno=predecessor[0]) if predecessor else None
        self._orders = open(_STANDARD_INPUT, "rb", buffering=0, closefd=False)  # noqa: SIM115
        self._service: _SupervisedService | None = None
        self._is_serve = False
        self._has_started = False
        self._is_stopped = False
        self._closing = threading.Event()
        logging.root.addHandler(QueuedHandler(_ParentHandler(self._parent, fallback_log)))

    def run(self) -> None:
        """Run the node, and report its start and its end to the parent."""
        self._leave_signals_to_parent()
        with _watched(), process_queue().running(), self._successor, self._predecessor or nullcontext():
            run_on_thread("raftcluster-parent", self._end_with_parent).add_done_callback(log_error)
            error = None
            try:
                self._serve()
            except Exception as failure:  # noqa: BLE001 - The parent raises it.
                error = failure
            if self._service is not None and self._service.is_outdated:
                self._service.pass_on(self._successor)
                error = None
            self._report("closed", error)

    def _serve(self) -> None:
        if not (line := self._orders.readline()):
            return
        _, start = process_protocol.parse(line)
        self._is_serve = start["is_serve"]
        log_relay.set_levels(start["levels"])
        run_on_thread("raftcluster-orders", self._follow_orders).add_done_callback(log_error)
        path = Path(start["directory"])
        with noting_failure(path):
            if start["follows_seed"]:
                hash_seed.follow_cluster()
            arguments = self._prepare(path, start["app"], is_serve=self._is_serve)
            arguments |= process_protocol.revive_arguments(start["arguments"])
            self._service = service = _SupervisedService(path, self._parent, self._predecessor, arguments)
            self._wait_for_directory(path)
            if self._is_stopped:  # The order came before there was a service.
                service.stop()
            if not service.form():
                return
        with service:
            self._has_started = True
            self._parent.send("started", service.postfix_line)
            error = None
            try:
                while not self._closing.is_set() and not service.has_ended:
                    service.wait()
                service.wait(0)  # It raises the node's failure.
                # A teardown may take long, and must not use up the time that the parent allows for closing.
                service.wait_for_teardown()
            except Exception as failure:  # noqa: BLE001 - The parent raises it.
                error = failure
            if not service.is_outdated:
                self._report("ended", error)
                self._closing.wait()  # Whatever has ended the wait, a service answers until its `with` block is left.

    def _report(self, kind: process_protocol.Kind, error: Exception | None) -> None:
        report = {"error": process_protocol.describe_error(error), "reason": self._service and self._service.end_reason}
        if not self._parent.send(kind, report) and error is not None:
            log.error("the node has failed: %s", error)

    def _wait_for_directory(self, path: Path) -> None:
        """Wait for the node of a killed program, which may still be closing when the program is started again."""
        if holder := lock_holder(path):
            log.warning("process %d still uses %s; waiting up to %d s for its end", holder, path, _PREDECESSOR_SECONDS)
            end = time.monotonic() + _PREDECESSOR_SECONDS
            while lock_holder(path) and time.monotonic() < end and not self._is_stopped:
                time.sleep(_LOCK_LOOK_SECONDS)

    def _follow_orders(self) -> None:
        for line in self._orders:
            kind, _ = process_protocol.parse(line)
            self._stop(closing=kind == "close")

    def _stop(self, *, closing: bool) -> None:
        self._is_stopped = True
        if closing:
            self._closing.set()
        if self._service is not None:
            self._service.stop()
        elif self._is_serve:  # Importing the application may take long, and there is nothing to close yet.
            self._report("closed", None)
            os._exit(0)

    def _end_with_parent(self) -> None:
        fcntl.lockf(_STANDARD_INPUT, fcntl.LOCK_SH)
        self._parent.is_gone = True
        if self._has_started:
            log.warning("the program has ended without closing its node")
            self._stop(closing=True)
        else:
            # Parts of a start cannot be interrupted, and a successor cannot see that it should wait for them. A node
            # recovers from an exit at any point.
            process_queue().flush()
            os._exit(0)

    def _leave_signals_to_parent(self) -> None:
        """Keep running on the signals with which a program is stopped, or told to reload.

        A service manager may send them to all processes of the program, which needs its node until it has finished its
        own work. `serve` has no work of its own, so it gets them from here, too. A handler is used, because the node's
        own children would inherit SIG_IGN.
        """
        parent = os.getppid()

        def on_signal(number: int, _: object) -> None:
            if self._is_serve and os.getppid() == parent:
                os.kill(parent, number)
            else:
                log.info("%s is ignored: the node stops with its program", signal.Signals(number).name)

        for number in _PARENT_SIGNALS:
            signal.signal(number, on_signal)
        # The program may ignore these, which survives `exec`. Without SIGCHLD, every command would seem to succeed.
        for number in (signal.SIGALRM, signal.SIGCHLD):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())


@contextmanager
def _watched() -> Iterator[None]:
    """Have this process killed if it outlives its program, or the block, by `ENDING_SECONDS`."""
    command = [sys.executable, *interpreter.own_flags(), "-P", "-S", "-c", watchdog.PROGRAM, watchdog.__file__]
    # With all signals blocked, it survives those that a service manager sends to all processes of the program.
    arguments = [*command, str(os.getpid()), str(ENDING_SECONDS)]
    pid = os.posix_spawn(sys.executable, arguments, os.environ, setsigmask=signal.valid_signals())
    try:
        yield
    finally:
        signal.alarm(ENDING_SECONDS)  # The application may have started a thread for which Python waits at exit.
        # An orphan would remain as a zombie in a container without an init.
        with suppress(ProcessLookupError, ChildProcessError):
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
