"""State machines for `test_replay`. They have a module of their own, so that a replay need not import pytest."""

import os
import struct
import time
from datetime import UTC, date, datetime
from typing import Any

from raftcluster import Rejected
from raftcluster.objects import Replicated, Table, command

LIMIT = 100


class Careless(Replicated, name="careless"):
    """Each command but `copy` gives the same on all nodes of one process, but not on real hosts."""

    rows = Table(str)

    @command
    def set_order(self, hosts: set[str]) -> None:
        self.rows["owners"] = ",".join({host.lower() for host in hosts})

    @command
    def copy(self) -> str:
        self.rows["copy"] = self.rows["owners"]
        return self.rows["copy"]

    @command
    def hashed(self, user: str) -> int:
        return hash(user)

    @command
    def seconds(self) -> None:
        self.rows["seconds"] = str(int(time.time()))

    @command
    def today(self) -> date:
        return date.today()  # noqa: DTZ011

    @command
    def year(self) -> int:
        return datetime.now(UTC).year

    @command
    def month(self) -> str:
        return time.strftime("%m", time.gmtime())

    @command
    def local_hour(self) -> int:
        return datetime.fromtimestamp(self.now).hour  # noqa: DTZ006

    @command
    def pid(self) -> None:
        raise Rejected(f"busy in {os.getpid()}")


class Careful(Replicated, name="careful"):
    counts = Table(int)
    times = Table(datetime)

    @command
    def count(self, hosts: set[str]) -> set[str]:
        """Write in the order of a set, which leaves the same rows in any order."""
        for host in set(hosts):
            self.counts.set(host, self.counts.get(host, 0) + self.step(), ttl=60)
        return hosts

    def step(self) -> int:
        return 1

    @command
    def stamp(self, given: datetime) -> tuple[float, int]:
        self.times["given"] = given
        self.times["now"] = datetime.fromtimestamp(self.now, UTC)
        return self.random.random(), sum(self.counts.values())

    @command
    def answer_too_much(self) -> bytes:
        self.counts["undone"] = 1000
        return bytes(20_000)

    @command
    def fail(self) -> None:
        self.counts["undone"] = 2000
        raise KeyError

    @command
    def limit(self) -> int:
        return LIMIT


class Careful2(Careful, name="careful", version=2):
    def step(self) -> int:
        return 10


class Ticks:
    """A state machine written by hand, which has a setting."""

    name = "ticks"
    schema = 1
    tables = ("seen",)

    def __init__(self, mark: Any) -> None:
        self._mark = mark

    def apply(self, command: Any, tables: Any, time: int) -> Any:
        command.append(self._mark)  # The recording must have the command as it was before.
        return [command, tables.get("seen", b"time")]

    def tick(self, tables: Any, time: int) -> None:
        tables.put("seen", b"time", f"{self._mark} {time}".encode())


class Pids:
    """A state machine written by hand, with an attribute that only its constructor can make."""

    name = "pids"
    schema = 1
    tables = ("seen",)

    def __init__(self) -> None:
        self._number = struct.Struct(">Q")

    def apply(self, command: Any, tables: Any, time: int) -> None:
        tables.put("seen", b"command", self._number.pack(os.getpid()))

    def tick(self, tables: Any, time: int) -> None:
        tables.put("seen", b"tick", self._number.pack(os.getpid()))
