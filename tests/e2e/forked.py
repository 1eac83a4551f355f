"""Runs `raftcluster` on a host by a fork, which saves the imports: they cost far more than most commands.

Where the start of the installed command is the point, or its installation, use `Hosts.run` or `Hosts.start`.
"""

import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.e2e.hosts import COMMAND_SECONDS, Hosts
from tests.support.children import Child
from tests.support.fork_server import ForkedChild

MODULE = "tests.e2e.host_command"


class _Command(ForkedChild):
    """Keeps its standard output whole, instead of line by line."""

    output = ""

    def _read(self) -> None:
        assert self.process.stdout is not None
        self.output = self.process.stdout.read()


def _words(hosts: Hosts, number: int, arguments: Sequence[str]) -> list[str]:
    return [MODULE, hosts.namespace(number), str(Path.cwd()), *arguments]


def start(hosts: Hosts, number: int, name: str, arguments: Sequence[str], log: Path) -> Child:
    """Like `Hosts.start`, with the arguments of `raftcluster`."""
    return ForkedChild(name, _words(hosts, number, arguments), log)


def run(
    hosts: Hosts, number: int, *arguments: str, stdin: str | None = None, timeout: float = COMMAND_SECONDS
) -> subprocess.CompletedProcess[str]:
    """Like `Hosts.run`, with the arguments of `raftcluster`."""
    with tempfile.NamedTemporaryFile("r") as errors:
        command = _Command("raftcluster", _words(hosts, number, arguments), Path(errors.name), pipes=True)
        assert command.process.stdin is not None
        try:
            with suppress(BrokenPipeError), command.process.stdin as keyboard:
                keyboard.write(stdin or "")
            command.process.wait(timeout)
        finally:
            status = command.kill()
        return subprocess.CompletedProcess(["raftcluster", *arguments], status, command.output, errors.read())
