"""The child process of a `ServiceProcess`: runs a `Service` for as long as the parent wants it and exists."""

import fcntl
import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from raftcluster.assembly import process_protocol, service_process, watchdog
from raftcluster.assembly.service import DedicatedService, Service
from raftcluster.errors import Unavailable
from raftcluster.internal.concurrency.threads import log_error, run_on_thread
from raftcluster.internal.reporting import log_relay
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.reporting.loggers import QueuedHandler, get_logger
from raftcluster.internal.system import forks, hash_seed
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.lifecycle import seed_exchange
from raftcluster.lifecycle.last_failure import noting_failure
from raftcluster.server.supervisor import Supervisor
from raftcluster.transport import handover, interpreter

log = get_logger("raftcluster.service")

ENDING_SECONDS: Final = 20
"""How long the process may outlive its program or its node. Giving up a vote takes up to half of this time."""
_PREDECESSOR_SECONDS: Final = ENDING_SECONDS + 10
"""How long a start waits for the node of a killed program, whose watchdog may be late on a busy host."""
_LOCK_LOOK_SECONDS: Final = 0.05
_STANDARD_INPUT: Final = 0
_START: Final = "_RAFTCLUSTER_START"
"""The variable in which a child that starts over passes on the parent's first message. That has no roster then."""

Prepare = Callable[[Path, str | None], dict[str, Any]]
"""Prepares the process for the node in a directory, and returns the application as arguments of `Service`."""


class _Parent(Supervisor):
    """The program that has started this process, which also passes notifications on to systemd. Thread-safe."""

    def __init__(self, reports: int) -> None:
        super().__init__(is_enabled=False)
        os.set_inheritable(reports, False)
        forks.release(reports)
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


class _RelayingService(DedicatedService):
    """A `Service` that notifies systemd through the parent."""

    def __init__(self, path: Path, parent: _Parent, arguments: dict[str, Any]) -> None:
        super().__init__(path, **arguments)
        self._supervisor = parent


class ServiceChild:
    """Runs the service on the main thread. Two other threads wait for the parent's orders, and for its end."""

    def __init__(self, prepare: Prepare, fallback_log: logging.Handler) -> None:
        """Connect to the parent. `fallback_log` gets the records that are logged after the parent's end."""
        service_process.is_child = True
        handover.hide_inherited_listeners()
        self._prepare = prepare
        self._parent = _Parent(int(sys.argv[1]))
        self._orders = open(_STANDARD_INPUT, "rb", buffering=0, closefd=False)  # noqa: SIM115
        self._service: DedicatedService | None = None
        self._has_started = False
        self._is_stopped = False
        self._start: dict[str, Any] | None = json.loads(os.environ.pop(_START, "null"))
        self._has_started_over = self._start is not None
        self._closing = threading.Event()
        logging.root.addHandler(QueuedHandler(_ParentHandler(self._parent, fallback_log)))

    def run(self) -> None:
        """Run the node, and report its start and its end to the parent."""
        _leave_signals_to_parent()
        with _watched(), process_queue().running():
            run_on_thread("raftcluster-parent", self._end_with_parent).add_done_callback(log_error)
            error = None
            try:
                self._serve()
            except Exception as failure:  # noqa: BLE001 - The parent raises it.
                error = failure
                if self._has_started_over and not self._has_started:  # For the parent, the service had been running.
                    self._report("ended", error)
                    error = None
            variables = None if error is not None else self._next_process()
            if variables is None:
                self._report("closed", error)
        if variables is not None:
            self._start_over(variables)

    def _next_process(self) -> dict[str, str] | None:
        """Return the variables with which this process has to start over, or None if it should exit."""
        if self._service is None or self._closing.is_set():
            return None
        return self._service.next_process

    def _start_over(self, variables: dict[str, str]) -> None:
        """Go on with the hash seed of the cluster that the node has joined. The pid and the pipes stay."""
        assert self._start is not None
        seed = hash_seed.read(self._start["directory"])
        assert seed is not None
        signal.alarm(0)
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # The new process has no handlers at first.
        os.set_inheritable(int(sys.argv[1]), True)
        hash_seed.start_over(seed, {**os.environ, **variables, _START: json.dumps(self._start)})

    def _serve(self) -> None:
        if self._start is None:
            if not (line := self._orders.readline()):
                return
            _, self._start = process_protocol.parse(line)
        start: dict[str, Any] = self._start or {}
        log_relay.set_levels(start["levels"])
        run_on_thread("raftcluster-orders", self._follow_orders).add_done_callback(log_error)
        path = Path(start["directory"])
        hash_seed.note_start(path)
        with noting_failure(path):
            arguments = self._prepare(path, start["app"]) | process_protocol.revive_arguments(start["arguments"])
            self._service = service = _RelayingService(path, self._parent, arguments)
        self._wait_for_directory(path)
        if self._is_stopped:  # The order came before there was a service.
            service.stop()
        if not self._has_started_over and self._needs_other_seed(service, path, has_none=start["needs_seed"]):
            self._parent.send("again")
            return
        with service:
            self._has_started = True
            self._parent.send("started", service.postfix_line)
            try:
                while not self._closing.is_set() and not service.has_ended:
                    service.wait()
                if self._next_process() is not None:
                    return
                service.wait(0)  # It raises the node's failure.
                # A teardown may take long, and must not use up the time that the parent allows for closing.
                service.wait_for_teardown()
            except Exception as error:  # noqa: BLE001 - The parent raises it.
                self._report("ended", error)
            else:
                self._report("ended", None)
            self._closing.wait()  # Whatever has ended the wait, a service answers until its `with` block is left.

    def _needs_other_seed(self, service: Service, path: Path, *, has_none: bool) -> bool:
        """Form the cluster, and return True if the parent should start another child, with the directory's seed."""
        with noting_failure(path):
            if not service.form():
                raise Unavailable("stopped before the cluster was formed", subject=str(path))
        if self._is_stopped:
            return False
        seed = hash_seed.read(path)
        if has_none:
            return bool(seed or seed_exchange.obtain(path))
        return seed is not None and hash_seed.is_outdated(seed)  # An interrupted join has just been completed.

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


def _leave_signals_to_parent() -> None:
    """Keep running on the signals with which a program is stopped, or told to reload.

    A service manager may send them to all processes of the program, which needs its node until it has finished its own
    work. A handler is used, because the node's own children would inherit SIG_IGN.
    """

    def note(number: int, _: object) -> None:
        log.info("%s is ignored: the node stops with its program", signal.Signals(number).name)

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, note)
    # The program may ignore these, which survives `exec`. Without SIGCHLD, every command would seem to succeed.
    for number in (signal.SIGALRM, signal.SIGCHLD):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
