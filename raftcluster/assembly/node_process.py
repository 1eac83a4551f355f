"""A `supervisor`'s handle of one child process: its start, its pipes and its end."""

import fcntl
import os
import select
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from raftcluster.assembly import process_protocol
from raftcluster.internal.closing import open_descriptor
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system import forks
from raftcluster.server.stoppable import LOOK_SECONDS
from raftcluster.transport.sockets import unix_pair

log = get_logger("raftcluster.service")

PROGRAM: Final = "from raftcluster.cli.serve_child import main; main()"
"""Python source for the child.

Its arguments are "serve" or "service", the descriptors of its reports, its successor and any predecessor, and for `ps`
the data directory. `push` recognizes the node that it may restart by the word "serve" in the lock holder's arguments.
"""
KILL_SECONDS: Final = 60
"""How long the child may take to obey an order to end.

That is longer than a node waits for its own threads, and shorter than the 90 s after which systemd kills the program.
"""
_READ_BYTES: Final = 65_536
_STANDARD_STREAMS: Final = 3


class NodeProcess:
    """A child process that runs a node."""

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        working_directory: str | None,
        data_directory: str,
        predecessor: NodeProcess | None,
    ) -> None:
        """Start the process, which then waits for the message `start`. Raises `OSError`.

        It is connected to its `predecessor`, from which it takes over the listeners (see `transport.handover`).
        """
        self.has_exited = threading.Event()
        """Set by the thread that reads the reports, once it has handled the last one."""
        self.is_released = False
        self._parent = os.getpid()
        with ExitStack() as until_release, ExitStack() as until_read, ExitStack() as until_started:
            self._until_replaced = until_release.enter_context(ExitStack())
            with _above_standard_streams():
                # Both ends stay open: closing either would release the lock, and a write cannot raise SIGPIPE.
                standard_input, self._orders = _closed_by(os.pipe(), until_release, until_release)
                self._reports, reporting = _closed_by(os.pipe(), until_read, until_started)
                self.for_successor, to_successor = _closed_by(unix_pair(), self._until_replaced, until_started)
            fcntl.lockf(self._orders, fcntl.LOCK_EX)
            passed = [reporting, to_successor, *([predecessor.for_successor] if predecessor else [])]
            # In a session of its own, the child gets no signal from the terminal, such as Ctrl-C or Ctrl-Z.
            self.process = subprocess.Popen(
                [*command, *map(str, passed), data_directory],
                env=environment,
                cwd=working_directory,
                stdin=standard_input,
                pass_fds=passed,
                start_new_session=True,
            )
            for descriptor in (standard_input, self._orders, self._reports, self.for_successor):
                forks.release(descriptor)  # Not earlier, because gevent's `Popen` runs the hooks of a fork.
            self._lock = until_release.pop_all()
            until_read.pop_all()  # The reader closes its pipe.

    def send(self, kind: process_protocol.Kind, value: object = None) -> None:
        """Send a message to the child. It is harmless if the child has exited, or is released."""
        if not self.is_released:
            process_protocol.send(self._orders, kind, value)

    def leave_to_successor(self) -> None:
        """Let the child exit as soon as its successor answers, or at once if it has none."""
        self._until_replaced.close()

    def release(self) -> None:
        """Make the child end as if this program had exited, without waiting for that. A second call does nothing."""
        self.is_released = True
        self._lock.close()

    def wait_or_kill(self, event: threading.Event) -> None:
        """Wait for an event that the child's exit also sets, and kill the child if that takes `KILL_SECONDS`."""
        # Unlike one long wait, these steps do not count the time for which the host was suspended.
        if not any(event.wait(LOOK_SECONDS) for _ in range(round(KILL_SECONDS / LOOK_SECONDS))):
            log.critical("killing the node's process %d, which has not stopped in %d s", self.process.pid, KILL_SECONDS)
            self.process.kill()
            event.wait()

    def reports(self) -> Iterator[tuple[process_protocol.Kind, Any]]:
        """Yield the child's reports until it has exited."""
        waiting = select.poll()
        waiting.register(self._reports, select.POLLIN)
        unfinished = bytearray()
        with open(self._reports, "rb", buffering=0) as reports:
            while os.getpid() == self._parent:  # Under gevent, this loop also survives in a fork.
                # The pipe does not end while a fork of either process has its writing end.
                has_exited = self.process.poll() is not None
                if waiting.poll(0 if has_exited else 1000 * LOOK_SECONDS):
                    if not (data := reports.read(_READ_BYTES)):
                        return
                    unfinished += data
                    if b"\n" in data:
                        *lines, unfinished = unfinished.split(b"\n")
                        yield from (process_protocol.parse(bytes(line)) for line in lines)
                elif has_exited:
                    return


@contextmanager
def _above_standard_streams() -> Iterator[None]:
    """Keep new descriptors off the numbers of closed standard streams, which the program may print to, or replace."""
    # Moving them afterward would not do: gevent closes a pipe later, and that would release the lock.
    with ExitStack() as placeholders:
        while placeholders.enter_context(open_descriptor(os.devnull, os.O_RDONLY)) < _STANDARD_STREAMS:
            pass
        yield


def _closed_by(descriptors: Sequence[int], *stacks: ExitStack) -> Sequence[int]:
    """Have each stack close its descriptor, and return the descriptors."""
    for descriptor, stack in zip(descriptors, stacks, strict=True):
        stack.callback(os.close, descriptor)
    return descriptors
