"""Hosts as network namespaces: mx1, mx2, ... on one bridge that has a namespace of its own.

Nothing is added to the machine's own network: the hosts reach only each other, and every address is free for
every run. Whatever still runs in a host when it is taken down is ended.
"""

import ctypes
import errno
import itertools
import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self

import psutil

from tests.support.children import Child
from tests.support.helpers import eventually

COMMAND_SECONDS = 60.0
LINK = "eth0"
# `destroy` is not known to nftables 1.0.6: to add and to delete does not fail when there was nothing.
HEAL = "add table inet cut; delete table inet cut;"
CUT = (
    f"{HEAL} table inet cut {{"
    f' chain in {{ type filter hook input priority 0; iifname "{LINK}" drop; }};'
    f' chain out {{ type filter hook output priority 0; oifname "{LINK}" drop; }}; }};'
)
_SERIAL = itertools.count(1)


def ip(*arguments: str) -> str:
    """Run the command `ip`, which must succeed, and return its output."""
    done = subprocess.run(["ip", *arguments], capture_output=True, text=True, timeout=COMMAND_SECONDS)
    assert done.returncode == 0, f"ip {' '.join(arguments)}: {done.stderr}"
    return done.stdout


def _kill_all(namespace: str) -> None:
    listed = subprocess.run(["ip", "netns", "pids", namespace], capture_output=True, text=True, timeout=COMMAND_SECONDS)
    for pid in listed.stdout.split():
        with suppress(psutil.NoSuchProcess):  # It may have ended by itself since.
            psutil.Process(int(pid)).kill()


class Hosts:
    """`count` hosts, numbered from 1, with the addresses 10.77.0.1, .2, ... Root only. Not thread-safe."""

    prefix = "rc"
    """The names of the namespaces begin with this, and with the id of the process that has made them."""

    def __init__(self, count: int) -> None:
        assert os.geteuid() == 0, "network namespaces need root"
        self._tag = f"{self.prefix}{os.getpid()}-{next(_SERIAL)}-"
        self._switch = f"{self._tag}switch"
        self.numbers = range(1, count + 1)

    def __enter__(self) -> Self:
        try:
            self._build()
        except BaseException:
            self._tear_down()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._tear_down()

    def _build(self) -> None:
        ip("netns", "add", self._switch)
        ip("-n", self._switch, "link", "add", "br0", "type", "bridge")
        ip("-n", self._switch, "link", "set", "br0", "up")
        for number in self.numbers:
            host, port = self.namespace(number), f"port{number}"
            ip("netns", "add", host)
            ip("link", "add", LINK, "netns", host, "type", "veth", "peer", "name", port, "netns", self._switch)
            ip("-n", self._switch, "link", "set", port, "master", "br0", "up")
            ip("-n", host, "address", "add", f"{self.address(number)}/24", "dev", LINK)
            ip("-n", host, "link", "set", LINK, "up")
            ip("-n", host, "link", "set", "lo", "up")
        for number in self.numbers[1:]:  # A bridge forwards some time after its port is up.
            eventually(partial(self.reaches, number, 1), what=f"mx{number} is connected")

    def _tear_down(self) -> None:
        existing = {path.name for path in Path("/run/netns").glob(f"{self._tag}*")}
        for namespace in existing:
            _kill_all(namespace)
        for namespace in existing:
            ip("netns", "delete", namespace)

    def namespace(self, number: int) -> str:
        """The name of the namespace, as `ip netns` has it."""
        return f"{self._tag}mx{number}"

    def address(self, number: int) -> str:
        """The host's IPv4 address."""
        return f"10.77.0.{number}"

    def command(self, number: int, arguments: Sequence[str]) -> list[str]:
        """The command line that runs `arguments` on the host."""
        return ["ip", "netns", "exec", self.namespace(number), *arguments]

    def run(
        self, number: int, *arguments: str, stdin: str | None = None, timeout: float = COMMAND_SECONDS
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the host until it ends; its exit status is the caller's to judge."""
        command = self.command(number, arguments)
        return subprocess.run(command, capture_output=True, text=True, timeout=timeout, input=stdin or "")

    def start(self, number: int, name: str, arguments: Sequence[str], log: Path) -> Child:
        """Start a program on the host. It ends with the host at the latest."""
        return Child(name, self.command(number, arguments), log)

    def kill_all(self, number: int) -> None:
        """Send SIGKILL to every process on the host."""
        _kill_all(self.namespace(number))

    @contextmanager
    def inside(self, number: int) -> Iterator[None]:
        """Move this thread, and so the programs that it starts, into a host's network."""
        setns = ctypes.CDLL(None).setns
        with Path("/proc/thread-self/ns/net").open() as own, Path("/run/netns", self.namespace(number)).open() as other:
            assert setns(other.fileno(), 0) == 0
            try:
                yield
            finally:
                assert setns(own.fileno(), 0) == 0

    def listens(self, number: int, port: int, *, at: str = "", origin: int | None = None) -> bool:
        """Whether a connection to the host's `port` is accepted, seen from the host itself or from `origin`."""
        return self._connect(origin or number, at or self.address(number), port) == 0

    def cut(self, number: int) -> None:
        """Silently drop every packet between this host and the others, in both directions. Loopback still works."""
        done = self.run(number, "nft", CUT)
        assert done.returncode == 0, done.stderr

    def heal(self, number: int) -> None:
        """Undo `cut`; returns when another host answers a ping."""
        done = self.run(number, "nft", HEAL)
        assert done.returncode == 0, done.stderr
        other = next(each for each in self.numbers if each != number)
        eventually(lambda: self.reaches(number, other), what=f"mx{number} reaches mx{other} again")

    def reaches(self, number: int, other: int, port: int = 1) -> bool:
        """Return whether host `number` gets an answer from host `other`.

        A kernel refuses a connection to a closed port at once, so only silence means that the link is cut.
        """
        return self._connect(number, self.address(other), port) in (0, errno.ECONNREFUSED)

    def _connect(self, origin: int, address: str, port: int) -> int:
        """The error number, or 0. Only the kernel has to answer within the second, however busy the machine is."""
        with self.inside(origin), socket.socket() as probe:
            probe.settimeout(1.0)
            return probe.connect_ex((address, port))
