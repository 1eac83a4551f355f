"""The machines of a story. Each has its own name, network, clock and /var/lib, and a stand-in for systemd."""

import ctypes
import itertools
import json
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
from raftcluster.hosts.installation.paths import DIRECTORY, MARKS, unit
from raftcluster.status import NextStep, NodeStatus
from raftcluster.storage.directory import REMOVED
from tests.chaos.nodes import clock_variables
from tests.chaos.stories.rules import Rule, Violation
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
STATUS_SECONDS = 30.0
"""`status` is meant to take 5 s without a node. The stories share two processors, and only judge that it ends soon."""
LMTP_PORT = 9779
DAMAGED_BYTES = 8192
START = "systemctl start raftcluster"
FOREIGN_FIREWALL = (
    "nft 'table inet filter { chain input { type filter hook input priority 0; policy drop; "
    "iif lo accept; ct state established accept; }; }'"
)

_BOOT = """
hostname {name}
mount --bind {folder} /var/lib
mount --bind {folder}/../hosts /etc/hosts
mount --bind {folder}/fstab /etc/fstab
mount -t tmpfs run /run
mkdir -p /run/systemd/system
cp {folder}/unit /run/systemd/system/raftcluster.service
[ ! -d /etc/systemd/system ] || mount -t tmpfs units /etc/systemd/system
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


def outcome_of(command: Child, seconds: float) -> Outcome:
    """Wait for a command to end. Raise `subprocess.TimeoutExpired` if it had to be killed."""
    try:
        return Outcome(command.process.wait(seconds), "\n".join(command.rest()), command.tail())
    finally:
        command.kill()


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


def first_address(name: str) -> str:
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
        self.address = first_address(name)
        self.faults: set[str] = set()
        """This has those of "read-only", "unmounted", "hung" and "blocked" that the host suffers from."""
        self.variables = {
            "RAFTCLUSTER_NAMESERVERS": "none",
            "RAFTCLUSTER_MARKS": MARKS,
            "RAFTCLUSTER_QUARANTINE": f"127.0.0.1:{LMTP_PORT}" if self.handles_mail else "",
            "RAFTCLUSTER_ARBITER": "" if self.handles_mail else "1",
        }
        self.last_join: tuple[str, str] | None = None
        """The arguments and the input of the last `join` that was typed on this host."""
        self._bridge = bridge
        self._node: Child | None = None
        self._command_numbers = itertools.count()
        self._log = folder.with_suffix(".log")
        (folder / "fstab").touch()
        (folder / "unit").write_text(unit("raftcluster", DIRECTORY, ""))
        boot = _BOOT.format(name=name, folder=folder, bridge=bridge.pid, address=self.address)
        super().__init__(name, boot, self._log)
        self.set_line("good")
        self.set_clock(0)

    def close(self) -> None:
        self.kill()
        super().close()

    def run(self, words: list[str], typed: str, seconds: float = COMMAND_SECONDS) -> Outcome:
        """Run `raftcluster` with these arguments, and with `typed` as its input."""
        return outcome_of(self.launch(words, typed), seconds)

    def launch(self, words: list[str], typed: str) -> Child:
        """Like `run`, but do not wait for the command."""
        if words[0] == "join":
            self.last_join = shlex.join(words), typed
        errors = self.folder / f"errors-{next(self._command_numbers)}"
        child = ForkedChild(self.name, [COMMAND, *words], errors, env=self._environment(), pipes=True)
        with suppress(BrokenPipeError), child.process.stdin as keyboard:
            keyboard.write(typed + "\n")
        return child

    def status(self) -> NodeStatus | None:
        """Return the node's status, or None if no node answers."""
        if "hung" in self.faults:
            return None
        if self._is_restarted():
            self.start()
        try:
            status = self.client.status()
        except RaftclusterError:
            return None
        return status if "members" in status else None

    def next_step(self) -> NextStep | None:
        """Return the step of `status --json`."""
        if status := self.status():
            return status["next_step"]
        try:
            answer = json.loads(self.run(["status", "--json"], "", STATUS_SECONDS).output)
        except subprocess.TimeoutExpired:
            raise Violation(Rule.ADVICE, f"status on {self.name} takes more than {STATUS_SECONDS:g} s") from None
        return answer.get("error", answer)["next_step"]

    @contextmanager
    def visited(self) -> Iterator[None]:
        """Meanwhile, the connections of this thread begin on the host."""
        enter(self.pid, "net")
        try:
            yield
        finally:
            enter(self._bridge.pid, "net")

    def _environment(self) -> dict[str, str]:
        # TMPDIR lets the node keep its data on any file system.
        return {"PATH": os.environ["PATH"], "TMPDIR": "/var/lib", "STORY_HOST": str(self.pid), **CLOCK_SETTINGS}

    # ---- the service

    @property
    def is_running(self) -> bool:
        return self._node is not None and self._node.process.poll() is None

    @property
    def has_failed(self) -> bool:
        """This is true if the node has ended by itself."""
        return self._node is not None and not self.is_running

    @property
    def exit_code(self) -> int | None:
        """The exit code of a node that has ended by itself."""
        return None if self._node is None else self._node.process.poll()

    def _is_restarted(self) -> bool:
        """Return True if the unit would now start the node again. Starts that are sure to fail would only cost time."""
        is_final = self.exit_code in (None, *FINAL_EXIT_CODES)
        return not is_final and "read-only" not in self.faults and not self._is_corrupt

    @property
    def has_data(self) -> bool:
        return (self.data / "node.json").exists()

    @property
    def has_usable_data(self) -> bool:
        """This is true if the disk has a member's data, from which at least a recovery could begin."""
        if "unmounted" in self.faults:
            return True
        return self.has_data and not self._is_corrupt and not (self.data / REMOVED).exists()

    @property
    def _is_corrupt(self) -> bool:
        with suppress(FileNotFoundError), (self.data / "tables" / "data.mdb").open("rb") as file:
            return file.read(DAMAGED_BYTES) == bytes(DAMAGED_BYTES)
        return False

    @property
    def can_start(self) -> bool:
        """This is the condition of the unit."""
        has_node = any((self.data / name).exists() for name in ("VERSION", "DESTROYED"))
        return has_node or "RAFTCLUSTER_PEERS" in self.variables

    def start(self) -> Outcome:
        """Start the node, and wait until it reports that it is ready, or ends."""
        if "unmounted" in self.faults:  # The unit has RequiresMountsFor.
            return Outcome(1, errors="A dependency job for raftcluster.service failed.")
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
        if "hung" in self.faults:  # systemd would kill it after `STOP_SECONDS`.
            self.kill()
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
        self.faults.discard("hung")

    def hang(self) -> None:
        if self.is_running:
            self.faults.add("hung")
            self._signal(signal.SIGSTOP)

    # ---- the hardware

    def power_off(self) -> None:
        """End the node at once. The kernel forgets its firewall, and the boot loads that of the site again."""
        self.kill()
        self.must("nft flush ruleset")
        if "blocked" in self.faults:
            self.must(FOREIGN_FIREWALL)

    def block(self) -> None:
        """Load a firewall of the site that admits no new connections."""
        self.unblock()
        self.faults.add("blocked")
        self.must(FOREIGN_FIREWALL)

    def unblock(self) -> None:
        self.faults.discard("blocked")
        self.shell("nft delete table inet filter")

    def move(self) -> None:
        """Give the host the next of its addresses."""
        network, _, number = self.address.rpartition(".")
        self.must(f"ip address delete {self.address}/24 dev eth0")
        self.address = f"{network}.{int(number) + 10}"
        self.must(f"ip address add {self.address}/24 dev eth0")

    def corrupt_tables(self) -> None:
        with (self.data / "tables" / "data.mdb").open("r+b") as file:
            file.write(bytes(DAMAGED_BYTES))

    def make_read_only(self) -> None:
        self.faults.add("read-only")
        self.must(f"mount --bind -o ro {DIRECTORY} {DIRECTORY}")

    def make_writable(self) -> None:
        if "read-only" in self.faults:
            self.faults.remove("read-only")
            self.must(f"umount {DIRECTORY}")

    def unmount(self) -> None:
        """Leave an empty mount point. A real mount would hide the data from the story, which is outside the host."""
        self.faults.add("unmounted")
        self.data.rename(self.folder / "volume")
        self.data.mkdir()
        (self.folder / "fstab").write_text(f"/dev/sdb1 {DIRECTORY} ext4 defaults 0 2\n")

    def mount(self) -> Outcome:
        if "unmounted" in self.faults:
            self.faults.remove("unmounted")
            (self.folder / "volume").replace(self.data)
            (self.folder / "fstab").write_text("")
        return Outcome(0)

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
        if "hung" not in self.faults:
            self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        if self._node is not None:
            self._node.process.send_signal(number)
