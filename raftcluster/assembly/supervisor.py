"""Runs a service in a child process, and replaces that process when the node needs another `hash_seed`.

`ServiceProcess` and `raftcluster serve --app` both use it. The child has the listeners, so no request passes through
the supervisor. `node_process` is its handle of a child, `service_child` runs there, and `process_protocol` is what they
exchange.
"""

import os
import signal
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, ClassVar, Final, Self

from raftcluster.assembly import process_protocol
from raftcluster.assembly.node_process import PROGRAM, NodeProcess
from raftcluster.errors import NotRunning, RaftclusterError, Refusal, Unavailable
from raftcluster.internal.concurrency.threads import run_on_thread
from raftcluster.internal.reporting import log_relay
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system import hash_seed
from raftcluster.server.service_manager import ServiceManager
from raftcluster.server.stoppable import EndReason, Stoppable
from raftcluster.transport import interpreter

log = get_logger("raftcluster.service")

_STOP_LOOK_SECONDS: Final = 0.05


class _Run:
    """The successive children of one `with` block. A thread for each reads its reports, and sets the attributes."""

    def __init__(self, start: Mapping[str, Any], service_manager: ServiceManager) -> None:
        """Start the first child, with the message `start`. Raises `Refusal` if that is not possible."""
        self.parent = os.getpid()
        self.has_started = False
        """True once any of the children has started its node."""
        self.postfix_line: str | None = None
        self.start_is_over = threading.Event()
        """Set when the node has started, or its last process has exited."""
        self.has_ended = False
        """True once the node has stopped for whatever reason. `failure` is set before it."""
        self.failure: RaftclusterError | None = None
        """The error that has prevented a start, or has ended the node."""
        self.end_reason: EndReason | None = None
        self.closing_error: RaftclusterError | None = None
        self.death: int | None = None
        """The exit status of a child that has ended without saying so, negative for a signal."""
        self._service_manager = service_manager
        self._lock = threading.RLock()  # Guards `_children` and `_order`, so that no child misses an order.
        self._children: list[NodeProcess] = []
        self._order: process_protocol.Kind | None = None
        self._is_running = False
        self._is_closed = False
        # All children start alike, whatever the program changes in the meantime.
        self._command = [*interpreter.command_with_own_imports(PROGRAM), "serve" if start["is_serve"] else "service"]
        self._environment = dict(os.environ)
        self._working_directory = _working_directory()
        self._directory = os.path.join(self._working_directory or "", start["directory"])
        if start["app"] is not None:
            self._heed_environment()
        follows_seed = start["app"] is not None and hash_seed.of_operator() is None
        self._start = {**start, "follows_seed": follows_seed, "levels": log_relay.verbose_levels()}
        self._spawn(None)

    def send(self, order: process_protocol.Kind) -> NodeProcess:
        """Send an order to the latest child, and to any later one. Return that child."""
        with self._lock:
            self._order = order
            self._children[-1].send(order)
            return self._children[-1]

    def release(self) -> None:
        """Make the children end as if this program had exited."""
        with self._lock:
            for child in self._children:
                child.release()

    def join(self) -> None:
        """Wait until the children have exited and their log records are queued. They must have been told to end."""
        for child in self._children[::-1]:
            child.wait_or_kill(child.has_exited)

    def _heed_environment(self) -> None:
        """Drop the options -E and -I, which would hide the seed, and leave out Python's other variables instead."""
        if sys.flags.ignore_environment:
            self._command = [each for each in self._command if each not in ("-E", "-I")]
            hidden = {name for name in self._environment if name.startswith("PYTHON")} - {hash_seed.VARIABLE}
            self._environment = {name: text for name, text in self._environment.items() if name not in hidden}

    def _spawn(self, predecessor: NodeProcess | None) -> None:
        if self._start["follows_seed"]:
            self._environment[hash_seed.VARIABLE] = hash_seed.for_new_process(self._directory)
        # The program's user may have no right to enter the directory that it is in.
        folder = None if _working_directory() == self._working_directory else self._working_directory
        try:
            child = NodeProcess(self._command, self._environment, folder, self._start["directory"], predecessor)
        except OSError as error:
            remedy = f"instead of {error.filename}, {interpreter.REMEDY}" if error.filename else ""
            text = f"cannot start the node's process: {error.strerror or error}"
            raise Refusal(text, subject="interpreter", remedy=remedy) from error
        self._children.append(child)
        self._is_running = False
        try:
            run_on_thread("raftcluster-child", partial(self._follow, child))
            child.send("start", self._start)
            if self._order is not None:
                child.send(self._order)
        except BaseException:
            self._children.pop().release()
            raise

    def _replace(self, child: NodeProcess) -> None:
        with self._lock:
            if self._order != "close" and not child.is_released:
                log.info("the node goes on in a new process, with the hash seed of its cluster")
                self._spawn(child)
            child.leave_to_successor()

    def _follow(self, child: NodeProcess) -> None:
        try:
            for kind, value in child.reports():
                if kind == "log":
                    log_relay.relay(value)
                elif child is self._children[-1]:
                    self._on_report(child, kind, value)
            if os.getpid() == self.parent:
                self._on_exit(child, child.process.wait())
        except Exception as error:
            # Without a reader, the child could not report its end. So it ends now.
            unread = RaftclusterError(f"the reports of the node's process cannot be read: {error!r}")
            self.failure = error if isinstance(error, Refusal) else unread
            log.critical("%s", self.failure, exc_info=error)
            self.release()
        finally:
            if self._children[-1:] == [child]:
                self.end_reason = self.end_reason or ("stopped" if self.failure is None else "failed")
                self.has_ended = True
                self.start_is_over.set()
            child.has_exited.set()

    def _on_report(self, child: NodeProcess, kind: process_protocol.Kind, value: Any) -> None:
        match kind:
            case "notify":
                self._service_manager.notify(value)
            case "again":
                self._replace(child)
            case "started":
                self.postfix_line = value
                self.has_started = self._is_running = True
                self.start_is_over.set()
            case "ended":
                self.failure = process_protocol.revive_error(value["error"])
                self.end_reason = value["reason"]
                self.has_ended = True
            case "closed":
                self._is_closed = True
                self.end_reason = value["reason"]
                if self._is_running:
                    self.closing_error = process_protocol.revive_error(value["error"])
                else:
                    self.failure = process_protocol.revive_error(value["error"])

    def _on_exit(self, child: NodeProcess, code: int) -> None:
        with self._lock:
            if child is not self._children[-1]:
                self._children.remove(child)
                child.release()
        if self._is_closed or child.is_released:
            return
        self.death = code
        if code < 0:
            how = f"was killed by signal {-code} ({signal.strsignal(-code)})"
        else:  # The code is 0 if the program has collected the status itself, as gunicorn does for any child.
            how = f"has exited with code {code}" if code else "has died"
        remedy = "look for the cause in the program's standard error and in the kernel's log, and restart the program"
        text = f"the node's process {child.process.pid} {how}"
        error = NotRunning(text, subject=self._start["directory"], remedy=remedy)
        log.critical("%s", error)
        if not self.has_ended:
            self.failure = error


class Supervisor(Stoppable):
    """Runs a service in a child process for the duration of a `with` block. See `ServiceProcess` for the behavior."""

    _is_serve: ClassVar[bool] = False

    def __init__(self, path: str | os.PathLike[str], *, app: str | None, notify: bool, **arguments: object) -> None:
        """Store the `arguments` for the child's `DedicatedService`. Raises `Rejected` if one cannot be sent there."""
        super().__init__()
        self._path = os.fspath(path)
        self._app = app
        self._arguments = process_protocol.describe_arguments(arguments)
        self._service_manager = ServiceManager(is_enabled=notify)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path!r}>"

    def __enter__(self) -> Self:
        self._renew_queue()
        start = {"directory": self._path, "app": self._app, "arguments": self._arguments, "is_serve": self._is_serve}
        self._run = run = _Run(start, self._service_manager)
        try:
            while self._stop.empty() and not run.start_is_over.wait(_STOP_LOOK_SECONDS):
                pass
            if not run.start_is_over.is_set():
                run.send("stop").wait_or_kill(run.start_is_over)
            if not run.has_started:
                raise run.failure or Unavailable("stopped before the cluster was formed", subject=self._path)
            self._on_started()
        except BaseException:
            run.release()
            run.join()
            process_queue().flush()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # In a fork, the node belongs to the parent. At interpreter exit, the child closes the node by itself.
        if os.getpid() != self._run.parent or sys.is_finalizing():
            return
        try:
            self._before_closing()
            self._run.send("close")
            self._run.join()
        finally:
            self._run.release()
            self._was_stopped = False  # The child now says why it has ended, until the next start.
        process_queue().flush()
        if self._run.closing_error is not None:
            raise self._run.closing_error

    @property
    def postfix_line(self) -> str | None:
        """The main.cf restriction that makes Postfix use the policy server, or None if there is no policy server."""
        return self._run.postfix_line if hasattr(self, "_run") else None

    def _on_started(self) -> None:
        """Finish entering the block, when the node answers."""

    def _before_closing(self) -> None:
        """Begin leaving the block, while the node still answers."""

    def _own_end(self) -> EndReason | None:
        return self._run.end_reason if hasattr(self, "_run") and self._run.has_started else None

    def _has_ended(self) -> bool:
        if os.getpid() != self._run.parent:  # Under gevent, a thread that waits is a greenlet, and survives a fork.
            return False
        if self._run.has_ended and self._run.failure is not None:
            raise self._run.failure
        return self._run.has_ended


class ServeSupervisor(Supervisor):
    """The supervisor of `raftcluster serve`, which ends as that command would with the node in its own process."""

    _is_serve = True

    def exit_code(self, error: RaftclusterError) -> int:
        """Return the command's exit code after the `with` block has raised `error`."""
        if not hasattr(self, "_run"):
            return error.exit_code
        death = self._run.death
        if death is not None:
            # A child has no handlers during its first imports. The code for other signals is that of a shell.
            return 0 if -death in (signal.SIGTERM, signal.SIGINT) else 128 - death if death < 0 else death or 1
        is_stopped_early = not self._run.has_started and self._run.failure is None
        return 0 if is_stopped_early else error.exit_code


def _working_directory() -> str | None:
    with suppress(FileNotFoundError):  # It has been deleted.
        return os.getcwd()
    return None
