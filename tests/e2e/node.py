"""A node on a host, driven through the command `raftcluster` as an administrator would drive it.

A plain command is forked, and one with a wrapper starts the installed program. What only waits asks the node's socket.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from raftcluster import Unavailable
from raftcluster.assembly.client import Client
from tests.e2e import forked
from tests.e2e.hosts import COMMAND_SECONDS, Hosts
from tests.support.children import STOP_SECONDS, Child
from tests.support.helpers import eventually

PORT = 9777
READY_SECONDS = 60.0
COMMAND = str(Path(sys.executable).parent / "raftcluster")


class RaftNode:
    """The node of host `number`; its data directory and log are in `directory`. Not thread-safe."""

    def __init__(self, hosts: Hosts, number: int, directory: Path, deadline: str = "15s") -> None:
        """`deadline` is that of its checks: a slow disk must not make it answer without the cluster."""
        self._deadline = deadline
        self._hosts = hosts
        self._number = number
        self.directory = directory / f"mx{number}"
        self._log = directory / f"mx{number}.log"
        self._child: Child | None = None
        self.wrapper: tuple[str, ...] = ()
        """These words precede each command, for example to set a variable or to drop a privilege."""
        self.release: Path | None = None
        """The folder of an installed release, which then runs in place of this checkout."""
        self.name = f"mx{number}"
        self.address = f"{hosts.address(number)}:{PORT}"

    def command(
        self, *arguments: str, stdin: str | None = None, timeout: float = COMMAND_SECONDS
    ) -> subprocess.CompletedProcess[str]:
        """`raftcluster -C DIRECTORY ...`; the exit status is the caller's to judge."""
        program, *rest = self.words(*arguments)
        if program == COMMAND:
            return forked.run(self._hosts, self._number, *rest, stdin=stdin, timeout=timeout)
        return self._hosts.run(self._number, program, *rest, stdin=stdin, timeout=timeout)

    def words(self, *arguments: str) -> list[str]:
        """The command line of `raftcluster -C DIRECTORY ...`."""
        program = [COMMAND]
        if self.release:  # The installed script names this checkout's entry point, which a release may lack.
            variables = [f"PYTHONPATH={self.release}", "RAFTCLUSTER_NAMESERVERS=none"]
            program = ["env", *variables, sys.executable, "-P", "-m", "raftcluster.cli"]
        return [*self.wrapper, *program, "-C", str(self.directory), *arguments]

    def output_of(self, *arguments: str, stdin: str | None = None) -> str:
        """The standard output of a command that succeeds."""
        done = self.command(*arguments, stdin=stdin)
        assert done.returncode == 0, f"raftcluster {' '.join(arguments)}: {done.stderr}\n{self.tail()}"
        return done.stdout

    def json_of(self, *arguments: str) -> Any:
        """Run a command with `--json`, assert that it succeeds, and return the parsed output."""
        return json.loads(self.output_of(*arguments, "--json"))

    def init(self) -> None:
        place = ("--node", self.name, "--listen", self.address, "--advertise", self.address)
        self.output_of("init", "--name", "e2e", *place)

    def join(self, member: RaftNode) -> None:
        """Join the cluster of `member` with a token that it gives."""
        token = member.output_of("invite", self.name, "--address", self._hosts.address(self._number))
        place = ("--node", self.name, "--listen", self.address, "--advertise", self.address)
        self.output_of("join", member.address, *place, stdin=token)

    def launch(self, *options: str) -> None:
        """Start it with these options of `serve`; waits for nothing."""
        name = f"raftcluster {self.name}"
        program, *rest = self.words("serve", "--deadline", self._deadline, *options)
        if program == COMMAND:
            self._child = forked.start(self._hosts, self._number, name, rest, self._log)
        else:
            self._child = self._hosts.start(self._number, name, [program, *rest], self._log)

    def serve(self, *options: str) -> str:
        """Start it; returns when it has a leader, with the line that it prints for Postfix's main.cf."""
        earlier = len(self._postfix_lines())
        self.launch(*options)
        self.wait_for_leader()
        return eventually(lambda: self._postfix_lines()[earlier:], READY_SECONDS, f"{self.name} serves Postfix")[0]

    def wait_for_leader(self) -> None:
        """Wait until the launched node knows a leader."""
        assert self._child is not None
        wait_for_leader(self._child, self.directory)

    def _postfix_lines(self) -> list[str]:
        """One for each time that its policy server has started."""
        text = self._log.read_text() if self._log.exists() else ""
        return re.findall(r"^check_policy_service .*$", text, re.MULTILINE)

    def status(self) -> Any:
        """Its status, straight from the socket, which is cheap enough for polling."""
        return _client(self.directory).status()

    def leader(self) -> str:
        """The name of the leader as this node sees it, "" when it sees none."""
        return _leader(self.status())

    def explain(self, client: str, sender: str, recipient: str) -> Any:
        return self.json_of("greylist", "explain", client, sender, recipient)

    def tail(self) -> str:
        """The end of its log."""
        return self._child.tail() if self._child is not None else ""

    @property
    def running(self) -> bool:
        return self._child is not None and self._child.process.poll() is None

    def kill(self) -> None:
        """End it as a crash would."""
        assert self._child is not None
        self._child.kill()
        self._child = None

    def forget(self) -> None:
        """Drop the reference to a process that has ended by itself."""
        assert self._child is not None
        assert self._child.process.poll() is not None
        self._child.stop()
        self._child = None

    def stop(self, seconds: float = STOP_SECONDS) -> None:
        """End it with SIGTERM, and after `seconds` with SIGKILL."""
        if self._child is not None:
            self._child.stop(seconds)
            self._child = None


def _client(directory: Path) -> Client:
    return Client(directory / "control.sock", timeout=READY_SECONDS)


def _leader(status: Any) -> str:
    return next((row["name"] for row in status.get("members", ()) if row["id"] == status["leader"]), "")


def wait_for_leader(child: Child, directory: Path) -> None:
    """Wait until the node that `child` runs in `directory` knows a leader."""

    def has_leader() -> bool:
        try:
            return _leader(_client(directory).status()) != ""
        except Unavailable:
            return False

    eventually(lambda: child.alive() and has_leader(), READY_SECONDS, f"{child.name} has a leader")


def settle(directories: Iterable[Path]) -> None:
    """Wait until these nodes all vote, are linked, get answers from one leader and have no certificates under way."""
    clients = [_client(each) for each in directories]

    def is_settled() -> bool:
        try:
            for client in clients:  # After a cut, each direction of a link resumes at a time of its own.
                client.greylist.stats(consistency="linearizable")
            states = [client.status() for client in clients]
            return (
                len({state["leader"] for state in states}) == 1
                and all(len(state["voters"]) == len(clients) for state in states)
                and all(row["linked"] for state in states for row in state["members"])
                and all(client.certs.show().pending is None for client in clients)
            )
        except Unavailable:
            return False

    eventually(is_settled, READY_SECONDS, "the cluster is settled")
