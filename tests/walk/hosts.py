"""The processes of the walk's hosts, and the faults that they can suffer."""

import signal
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from raftcluster import Client, RaftclusterError
from tests.support.fork_server import ForkedChild
from tests.support.helpers import free_ports

SECONDS = 120.0
"""How long the walk waits for something that has to happen."""


def note(text: str) -> None:
    """Print a line that sorts among those of the hosts' logs."""
    print(f"{datetime.now(UTC).astimezone():%F %T,%f}"[:-3] + f" walk: {text}\n", end="", flush=True)


class View(NamedTuple):
    """What a host says of itself."""

    state: str
    cluster_id: str = ""
    members: frozenset[str] = frozenset()

    @property
    def has_quorum(self) -> bool:
        return self.state in ("standalone", "member")


class Host:
    """A service in its own process, and the administrator's client for it."""

    def __init__(self, folder: Path, number: int, release_port: int) -> None:
        self.name = f"mx{number}"
        self.path = folder / self.name
        self.ip = f"127.0.0.{10 + number}"
        (self.port,) = free_ports(1)
        self.client = Client(self.path)
        self.is_up = False
        self._release = f"127.0.0.1:{release_port}"
        self._cut_ports: list[str] = []
        self._is_armed = False

    def __str__(self) -> str:
        return self.name

    def view(self) -> View:
        with suppress(RaftclusterError):
            cluster_id = self.client.cluster_id
            view = View(self.client.cluster.state(), cluster_id, frozenset(m.name for m in self.client.members.list()))
            if self.client.cluster_id == cluster_id:
                return view
        return View("down")

    def start(self) -> None:
        note(f"start {self}")
        words = ["tests.walk.service", str(self.path), self.name, f"{self.ip}:{self.port}", self._release]
        self._child = ForkedChild(self.name, words, self.path.with_suffix(".log"), pipes=True)
        self.is_up = True
        self._is_armed = False
        self._tell("cut", *self._cut_ports)

    def kill(self) -> None:
        if self.is_up:
            note(f"kill {self}")
            self.is_up = False
            self._child.kill()

    def stop(self) -> None:
        note(f"stop {self}")
        self.is_up = False
        status = self._child.stop(SECONDS)
        # SIGTERM ends a process that has not installed its handler yet.
        assert status in (0, -signal.SIGTERM) or self._is_crash(status), f"{self}: {status}\n{self._child.tail()}"

    def arm(self, failpoint: str) -> None:
        note(f"arm {failpoint} on {self}")
        self._is_armed = True
        self._tell("arm", failpoint)

    def disarm(self) -> None:
        """Kill the process if its failpoint was not reached, since it might be reached at any later time."""
        if self._is_armed:
            self.kill()

    def has_crashed(self) -> bool:
        """Return True if a failpoint has killed the process since the last call. Fail if it has ended by itself."""
        if not self.is_up or (status := self._child.process.poll()) is None:
            return False
        assert self._is_crash(status), f"{self} has ended with {status}:\n{self._child.tail()}"
        note(f"{self} has died at its failpoint")
        self.is_up = False
        self._child.kill()
        return True

    def _is_crash(self, status: int) -> bool:
        return self._is_armed and status == -signal.SIGKILL

    def cut_off(self, others: Iterable[Host]) -> None:
        """Keep this host from connecting to `others`, and to nobody else."""
        self._cut_ports = [str(each.port) for each in others]
        self._tell("cut", *self._cut_ports)

    def pause_next_restart(self, moment: str) -> None:
        self._tell("pause", moment)

    def wait_until_paused(self) -> None:
        self._child.line(SECONDS)

    def resume(self) -> None:
        self._tell("resume")

    def _tell(self, *words: str) -> None:
        if self.is_up:
            with suppress(BrokenPipeError):  # A failpoint has just killed it.
                self._child.tell(" ".join(words))
