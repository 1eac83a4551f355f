"""The machines of a story. Each has its own name, network, clock and /var/lib, and a stand-in for systemd."""

from __future__ import annotations

import ctypes
import os
import select
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from raftcluster import Client
from raftcluster.errors import RaftclusterError
from raftcluster.hosts.installation.paths import MARKS
from raftcluster.status import NodeStatus
from tests.chaos.nodes import clock_variables
from tests.chaos.stories.story import ARBITER, HOSTS
from tests.support.children import Child
from tests.support.fork_server import ForkedChild, start_server

COMMAND = "tests.chaos.stories.command"
INTERPRETER = "STORY_INTERPRETER"
CLOCK = Path("/var/lib/clock")
CLOCK_SETTINGS = {"FAKETIME_TIMESTAMP_FILE": str(CLOCK), "FAKETIME_FORCE_MONOTONIC_FIX": "0"}
"""libfaketime reads these while a process runs. Its fix would make threads spin while they wait for the interpreter."""
COMMAND_SECONDS = 240.0
STOP_SECONDS = 60.0
FINAL_EXIT_CODES = (0, 13, 18)
"""After any other exit code, the unit starts the node again."""
LMTP_PORT = 9779

_BOOT = """
hostname {name}
mount --bind {folder} /var/lib
mount --bind {folder}/../hosts /etc/hosts
mount -t tmpfs run /run
[ ! -d /etc/postfix ] || mount -t tmpfs postfix /etc/postfix
for each in /dev/log /etc/resolv.conf; do [ ! -e $each ] || mount --bind /dev/null $each; done
ip link add eth0 type veth peer name {name} netns {bridge}
ip address add {address}/24 dev eth0
ip link set lo up
ip link set eth0 up
"""


class Outcome(NamedTuple):
    """The exit code of a command, and what it has printed."""

    code: int
    output: str = ""
    errors: str = ""


def prepare(folder: Path) -> None:
    """Start the process from which all commands are forked. They and the signers of certificates read `CLOCK`."""
    variables = clock_variables(CLOCK) | CLOCK_SETTINGS
    interpreter = folder / "python"
    assignments = shlex.join(f"{name}={value}" for name, value in variables.items())
    interpreter.write_text(f'#!/bin/sh\n{assignments} exec {sys.executable} "$@"\n')
    interpreter.chmod(0o755)
    start_server(COMMAND, {**variables, INTERPRETER: str(interpreter)})


def enter(pid: int | str, *kinds: str) -> None:
    """Move the calling thread into these namespaces of a process."""
    for kind in kinds:
        with open(f"/proc/{pid}/ns/{kind}", "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), f"cannot enter {namespace.name}")


def address(name: str) -> str:
    return f"10.77.0.{HOSTS.index(name) + 1}"


class Machine:
    """Namespaces that the script `boot` sets up. They end with `close`, or with the thread that has made them."""

    def __init__(self, name: str, boot: str, log: Path) -> None:
        words = ["unshare", "--net", "--mount", "--uts", "sh", "-ec", f"{boot}\necho up\nexec cat"]
        self._first = Child(name, words, log, pipes=True)
        self._first.line(COMMAND_SECONDS)
        self.pid = self._first.process.pid

    def shell(self, line: str) -> Outcome:
        words = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts", "sh", "-ec", line]
        done = subprocess.run(words, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS)
        return Outcome(done.returncode, done.stdout, done.stderr)

    def must(self, line: str) -> None:
        done = self.shell(line)
        assert done.code == 0, f"{line}: {done.errors}"

    def close(self) -> None:
        self._first.kill()


class Bridge(Machine):
    """The network between the hosts of one story. It has no way out."""

    def __init__(self, folder: Path) -> None:
        (folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{address(each)} {each}\n" for each in HOSTS))
        super().__init__("bridge", "ip link add br0 up type bridge", folder / "bridge.log")


class Host(Machine):
    """A host with raftcluster installed. `folder` is its /var/lib."""

    def __init__(self, name: str, folder: Path, bridge: Bridge) -> None:
        folder.mkdir()
        self.name = name
        self.folder = folder
        self.data = folder / "raftcluster"
        self.marks = folder / Path(MARKS).name
        self.client = Client(self.data / "control.sock")
        self.handles_mail = name != ARBITER
        self.line = "cut"
        self.clock_error_days = 0
        self.variables = {
            "RAFTCLUSTER_NAMESERVERS": "none",
            "RAFTCLUSTER_MARKS": MARKS,
            "RAFTCLUSTER_QUARANTINE": f"127.0.0.1:{LMTP_PORT}" if self.handles_mail else "",
            "RAFTCLUSTER_ARBITER": "" if self.handles_mail else "1",
        }
        self._bridge = bridge
        self._node: Child | None = None
        self._log = folder.with_suffix(".log")
        boot = _BOOT.format(name=name, folder=folder, bridge=bridge.pid, address=address(name))
        super().__init__(name, boot, self._log)
        self.set_line("good")
        self.set_clock(0)

    def close(self) -> None:
        self.kill()
        super().close()

    def run(self, words: list[str], typed: str) -> Outcome:
        """Run `raftcluster` with these arguments, and with `typed` as its input."""
        errors = self.folder / "errors"
        errors.unlink(missing_ok=True)
        child = ForkedChild(self.name, [COMMAND, *words], errors, env=self._environment(), pipes=True)
        try:
            with suppress(BrokenPipeError), child.process.stdin as keyboard:
                keyboard.write(typed + "\n")
            return Outcome(child.process.wait(COMMAND_SECONDS), "\n".join(child.rest()), child.tail())
        finally:
            child.kill()

    def status(self) -> NodeStatus | None:
        """Return the node's status, or None if no node answers."""
        if self._node is not None and self._node.process.poll() not in (None, *FINAL_EXIT_CODES):
            self.start()
        try:
            status = self.client.status()
        except RaftclusterError:
            return None
        return status if "members" in status else None

    @contextmanager
    def visited(self) -> Iterator[None]:
        """Meanwhile, the connections of this thread begin on the host."""
        enter(self.pid, "net")
        try:
            yield
        finally:
            enter(self._bridge.pid, "net")

    def _environment(self) -> dict[str, str]:
        return {"PATH": os.environ["PATH"], "STORY_HOST": str(self.pid), **CLOCK_SETTINGS}

    # ---- the service

    @property
    def is_running(self) -> bool:
        return self._node is not None and self._node.process.poll() is None

    @property
    def has_failed(self) -> bool:
        """This is true if the node has ended by itself."""
        return self._node is not None and not self.is_running

    @property
    def has_data(self) -> bool:
        return (self.data / "node.json").exists()

    @property
    def can_start(self) -> bool:
        """This is the condition of the unit."""
        return (self.data / "VERSION").exists() or "RAFTCLUSTER_PEERS" in self.variables

    def start(self) -> Outcome:
        """Start the node, and wait until it reports that it is ready, or ends."""
        if self.is_running or not self.can_start:
            return Outcome(0)
        self.marks.mkdir(exist_ok=True)
        path = self.folder / "notify"
        path.unlink(missing_ok=True)
        variables = {**self._environment(), **self.variables, "NOTIFY_SOCKET": str(path)}
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as reports:
            reports.bind(str(path))
            self._node = ForkedChild(self.name, [COMMAND, "serve"], self._log, env=variables)
            end = time.monotonic() + COMMAND_SECONDS
            while self.is_running and time.monotonic() < end:
                if select.select([reports], [], [], 0.5)[0] and b"READY=1" in reports.recv(4096):
                    return Outcome(0)
        return Outcome(self._node.kill(), errors=self._node.tail().strip().rpartition("\n")[2])

    def stop(self) -> Outcome:
        if self._node is not None:
            self._node.stop(STOP_SECONDS)
        self._node = None
        return Outcome(0)

    def restart(self) -> Outcome:
        self.stop()
        return self.start()

    def kill(self) -> None:
        if self._node is not None:
            self._node.kill()
        self._node = None

    # ---- the hardware

    def power_off(self) -> None:
        """End the node at once. The kernel forgets its firewall."""
        self.kill()
        self.must("nft flush ruleset")

    def set_clock(self, error_days: int) -> None:
        self.clock_error_days = error_days
        draft = self.folder / "clock.new"
        draft.write_text(f"{error_days:+}d\n")
        draft.replace(self.folder / CLOCK.name)

    def set_line(self, line: str) -> None:
        """Make the host's line "good", "slow" or "cut"."""
        self._bridge.must(f"ip link set {self.name} up {'nomaster' if line == 'cut' else 'master br0'}")
        for machine, device in ((self, "eth0"), (self._bridge, self.name)):
            if self.line == "slow":
                machine.must(f"tc qdisc delete dev {device} root")
            if line == "slow":
                machine.must(f"tc qdisc add dev {device} root tbf rate 1mbit burst 16k latency 50ms")
        self.line = line

    def take_snapshot(self) -> None:
        """Copy the data directory as it is at one moment."""
        self._signal(signal.SIGSTOP)
        self.must("cd /var/lib; rm -rf snapshot; cp -a --sparse=always raftcluster snapshot")
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        if self._node is not None:
            self._node.process.send_signal(number)
