"""The parent's handle of the child process of a `ServiceProcess`: its start, its reports and its end."""

import fcntl
import os
import select
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, Final

from raftcluster.assembly import process_protocol
from raftcluster.errors import NotRunning, RaftclusterError, Refusal
from raftcluster.internal.closing import closed_on_error, open_descriptor
from raftcluster.internal.concurrency.threads import run_on_thread
from raftcluster.internal.reporting import log_relay
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system import forks, hash_seed
from raftcluster.server.stoppable import LOOK_SECONDS, EndReason
from raftcluster.server.supervisor import Supervisor
from raftcluster.transport import interpreter

log = get_logger("raftcluster.service")

PROGRAM: Final = "from raftcluster.cli.serve_child import main; main()"
"""Python source for the child. Its arguments are the descriptor for its reports and, for `ps`, the data directory."""
KILL_SECONDS: Final = 60
"""How long the child may take to obey an order to end.

That is longer than a node waits for its own threads, and shorter than the 90 s after which systemd kills the program.
"""
_READ_BYTES: Final = 65_536
_STANDARD_STREAMS: Final = 3


class NodeProcess:
    """A child process that runs a node. A thread reads its reports, and sets the public attributes."""

    def __init__(self, directory: str, supervisor: Supervisor, seed: bytes | None) -> None:
        """Start the process, which then waits for the message `start`. Raises `Refusal` if it cannot be started.

        `seed` is the record of the `hash_seed` with which it runs, if any.
        """
        self.parent = os.getpid()
        self.has_started = False
        self.has_obtained_seed = False
        """True if the process exits without starting the node, so that another one can start with the hash seed."""
        self.postfix_line: str | None = None
        self.start_is_over = threading.Event()
        """Set when the node has started, or its process has exited."""
        self.has_ended = False
        """True once the node has stopped for whatever reason. `failure` is set before it."""
        self.failure: RaftclusterError | None = None
        """The error that has prevented the start, or has ended the node."""
        self.end_reason: EndReason | None = None
        self.closing_error: RaftclusterError | None = None
        self._has_exited = threading.Event()
        self._is_closed = False
        self._directory = directory
        self._supervisor = supervisor
        self._is_released = False
        self._is_told_to_close = False
        try:
            self._start(interpreter.command_with_own_imports(PROGRAM), seed)
        except OSError as error:
            remedy = f"instead of {error.filename}, {interpreter.REMEDY}" if error.filename else ""
            text = f"cannot start the node's process: {error.strerror or error}"
            raise Refusal(text, subject="interpreter", remedy=remedy) from error

    def _start(self, command: list[str], seed: bytes | None) -> None:
        environment = None
        if seed is not None:
            command[1:-1], environment = hash_seed.with_seed(seed, command[1:-1], os.environ)
        with ExitStack() as until_release, ExitStack() as until_read, ExitStack() as until_started:
            # Both ends of this pipe stay open: closing either would release the lock, and a write cannot raise SIGPIPE.
            standard_input, self._orders = _pipe(until_release, until_release)
            fcntl.lockf(self._orders, fcntl.LOCK_EX)
            self._reports, reporting = _pipe(until_read, until_started)
            # In a session of its own, the child gets no signal from the terminal, such as Ctrl-C or Ctrl-Z.
            self._process = subprocess.Popen(
                [*command, str(reporting), self._directory],
                env=environment,
                stdin=standard_input,
                pass_fds=[reporting],
                start_new_session=True,
            )
            for descriptor in (standard_input, self._orders, self._reports):
                forks.release(descriptor)  # Not earlier, because gevent's `Popen` runs the hooks of a fork.
            self._lock = until_release.pop_all()
            until_read.pop_all()  # The reader closes its pipe.
        with closed_on_error(self._lock):
            run_on_thread("raftcluster-child", self._follow)

    def send(self, kind: process_protocol.Kind, value: object = None) -> None:
        """Send a message to the child. It is harmless if the child has exited, or is released."""
        self._is_told_to_close |= kind == "close"
        if not self._is_released:
            process_protocol.send(self._orders, kind, value)

    def release(self) -> None:
        """Make the child end as if this program had exited, without waiting for that. A second call does nothing."""
        self._is_released = True
        self._lock.close()

    def join(self) -> None:
        """Wait until the process has exited and all its log records are queued. It must have been told to end."""
        self._wait_or_kill(self._has_exited)

    def stop_starting(self) -> None:
        """Tell the child to give up its start, and wait until the start is over."""
        self.send("stop")
        self._wait_or_kill(self.start_is_over)

    def _wait_or_kill(self, event: threading.Event) -> None:
        """Wait for an event that the child's exit also sets, and kill the child if that takes `KILL_SECONDS`."""
        # Unlike one long wait, these steps do not count the time for which the host was suspended.
        if not any(event.wait(LOOK_SECONDS) for _ in range(round(KILL_SECONDS / LOOK_SECONDS))):
            log.critical(
                "killing the node's process %d, which has not stopped in %d s", self._process.pid, KILL_SECONDS
            )
            self._process.kill()
            event.wait()

    def _follow(self) -> None:
        try:
            for line in self._lines():
                self._on_report(*process_protocol.parse(line))
            if os.getpid() == self.parent:
                self._on_exit(self._process.wait())
        except Exception as error:
            # Without a reader, the child could not report its end. So it ends now.
            self.failure = RaftclusterError(f"the reports of the node's process cannot be read: {error!r}")
            log.critical("%s", self.failure, exc_info=error)
            self.release()
        finally:
            self.end_reason = self.end_reason or ("stopped" if self.failure is None else "failed")
            self.has_ended = True
            self.start_is_over.set()
            self._has_exited.set()

    def _lines(self) -> Iterator[bytes]:
        """Yield the child's reports until it has exited."""
        waiting = select.poll()
        waiting.register(self._reports, select.POLLIN)
        unfinished = bytearray()
        with open(self._reports, "rb", buffering=0) as reports:
            while os.getpid() == self.parent:  # Under gevent, this loop also survives in a fork.
                # The pipe does not end while a fork of either process has its writing end.
                has_exited = self._process.poll() is not None
                if waiting.poll(0 if has_exited else 1000 * LOOK_SECONDS):
                    if not (data := reports.read(_READ_BYTES)):
                        return
                    unfinished += data
                    if b"\n" in data:
                        *lines, unfinished = unfinished.split(b"\n")
                        yield from map(bytes, lines)
                elif has_exited:
                    return

    def _on_report(self, kind: process_protocol.Kind, value: Any) -> None:
        match kind:
            case "log":
                log_relay.relay(value)
            case "notify":
                self._supervisor.notify(value)
            case "again":
                self.has_obtained_seed = True
            case "started":
                if self._is_told_to_close:  # The child has started over, and may have missed that.
                    self.send("close")
                self.postfix_line = value
                self.has_started = True
                self.start_is_over.set()
            case "ended":
                self.failure = process_protocol.revive_error(value["error"])
                self.end_reason = value["reason"]
                self.has_ended = True
            case "closed":
                self._is_closed = True
                self.end_reason = value["reason"]
                if self.has_started:
                    self.closing_error = process_protocol.revive_error(value["error"])
                else:
                    self.failure = process_protocol.revive_error(value["error"])

    def _on_exit(self, code: int) -> None:
        if self._is_closed or self._is_released:
            return
        if code < 0:
            how = f"was killed by signal {-code} ({signal.strsignal(-code)})"
        else:  # The code is 0 if the program has collected the status itself, as gunicorn does for any child.
            how = f"has exited with code {code}" if code else "has died"
        remedy = "look for the cause in the program's standard error and in the kernel's log, and restart the program"
        death = NotRunning(f"the node's process {self._process.pid} {how}", subject=self._directory, remedy=remedy)
        log.critical("%s", death)
        if not self.has_ended:
            self.failure = death


def _pipe(closes_reading_end: ExitStack, closes_writing_end: ExitStack) -> tuple[int, int]:
    """Return the reading and the writing end of a new pipe.

    Neither takes the number of a closed standard stream, to which the program may still print, or which it may replace.
    """
    # Moving the ends afterward would not do: gevent closes a pipe later, and that would release the lock.
    with ExitStack() as placeholders:
        while placeholders.enter_context(open_descriptor(os.devnull, os.O_RDONLY)) < _STANDARD_STREAMS:
            pass
        reading, writing = os.pipe()
    closes_reading_end.callback(os.close, reading)
    closes_writing_end.callback(os.close, writing)
    return reading, writing
