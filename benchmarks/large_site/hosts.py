"""One host of the site: a `serve` process, and what is seen of it from outside."""

import os
import sys
import threading
import time
from bisect import bisect_right
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from benchmarks.support import creation
from raftcluster import NodeHealth
from raftcluster.assembly.client import Client
from raftcluster.errors import RaftclusterError
from tests.support.children import Child
from tests.support.helpers import free_ports
from tests.support.web_client import WebClient

SAMPLE_SECONDS: Final = 0.25
STOP_SECONDS: Final = 90.0
"""A node is killed if it takes longer to stop, as under systemd."""


class HealthSample(NamedTuple):
    """One answer of `raftcluster health`."""

    at: float
    is_ok: bool


class Host:
    """A host that can be started and stopped. A thread samples its health and memory. Times are `time.monotonic`."""

    serve_options: tuple[str, ...] = ("--web", "127.0.0.1:0")

    def __init__(self, path: Path, python: Path | None = None) -> None:
        """`python` may be the interpreter of another build, whose command then runs the node."""
        self._python = python
        self.command = [str(Path(python or sys.executable).with_name("raftcluster"))]
        self.path = path
        self.name = path.name
        self.policy_port = free_ports(1)[0]
        self.log = path.with_suffix(".log")
        self.log.touch()
        self.child: Child | None = None
        self.health = [HealthSample(time.monotonic(), is_ok=False)]
        self.is_voter = False
        self.peak_bytes = 0
        """The most anonymous memory of its process. The tables are mapped from their file, and do not count."""
        self.control = Client(path / "control.sock")
        threading.Thread(target=self._watch_health, daemon=True).start()
        threading.Thread(target=self._watch_memory, daemon=True).start()

    def join(self, member: Host) -> None:
        """Make this host's data directory, with an invitation from `member`."""
        address = next(row["address"] for row in member.control.status()["members"] if row["name"] == member.name)
        self.create(address, str(member.control.members.invite(self.name)))

    def create(self, first: str = "", token: str = "") -> None:
        """Make the data directory of a new cluster, or with a token that of a member which joins at `first`."""
        listen = f"127.0.0.1:{free_ports(1)[0]}"
        creation.create_with(self._python, directory=str(self.path), listen=listen, first=first, token=token)

    def start(self) -> None:
        """Start the process, without waiting for it."""
        arguments = [*self.command, "-C", str(self.path), "serve", "--policy", f"inet:127.0.0.1:{self.policy_port}"]
        self.child = Child(self.name, [*arguments, "--nameserver", "none", *self.serve_options], self.log)

    def stop(self) -> None:
        """Stop the process, if it runs."""
        if self.child is not None:
            self.child.stop(STOP_SECONDS)
            self.child = None

    def kill(self) -> None:
        """End the process as a crash would, if it runs."""
        if self.child is not None:
            self.child.kill()
            self.child = None

    def empty_cache(self) -> None:
        """Make the kernel forget the files of the stopped node, as after a reboot."""
        for path in filter(Path.is_file, self.path.rglob("*")):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def search_at_desk(self, address: str) -> int:
        """Return the number of waiting mails with this address that the help desk finds."""
        web = WebClient(self.path)
        parts = [web.desk("waiting", address=address)]
        while parts[-1]["next"]:
            parts.append(web.desk("waiting", address=address, after=parts[-1]["next"]))
        return len({row["mail"] for part in parts for row in part["mails"]})

    def data_bytes(self) -> int:
        """Return the size of the file that has its tables, or 0 if there is none yet."""
        return sum(each.stat().st_size for each in self.path.glob("tables/data.mdb"))

    def count_copies(self) -> int:
        """Return the number of whole copies of the tables that it has sent."""
        return self.log.read_text().count("rows as of entry")

    def has_said_ok(self, start: float, end: float) -> bool:
        """Return True if all samples are OK, from the last one before `start` to the first one after `end`."""
        first, last = (bisect_right(self.health, each, key=attrgetter("at")) for each in (start, end))
        return all(each.is_ok for each in self.health[first - 1 : last + 1])

    def _watch_health(self) -> None:
        while True:
            is_ok = False
            with suppress(RaftclusterError):
                status = self.control.status()
                is_ok = NodeHealth.from_status(status).exit_code == 0
                self.is_voter = status["id"] in status["voters"]
            self.health.append(HealthSample(time.monotonic(), is_ok))
            time.sleep(SAMPLE_SECONDS)

    def _watch_memory(self) -> None:
        while True:
            if (child := self.child) is not None:
                with suppress(psutil.NoSuchProcess):
                    memory = child.counters.memory_info()
                    self.peak_bytes = max(self.peak_bytes, memory.rss - memory.shared)
            time.sleep(SAMPLE_SECONDS)
