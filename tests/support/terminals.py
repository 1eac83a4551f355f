"""Command lines as a user types them, each run in a process of its own."""

import os
import shlex
from pathlib import Path
from subprocess import CompletedProcess
from typing import Self

from tests.support.children import Child
from tests.support.fork_server import ForkedChild

SECONDS = 60.0


class Terminals:
    """Runs `raftcluster ...` and `python SCRIPT ...` in one folder. The end of a `with` block kills what still runs."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._children: list[Child] = []

    def start(self, line: str, **variables: str) -> Child:
        """Start a command line with these variables in its environment, and return at once."""
        words = ["tests.support.terminal_program", str(self._folder), *shlex.split(line)]
        log = self._folder / f"terminal{len(self._children)}.log"
        environment = {**os.environ, "RAFTCLUSTER_NAMESERVERS": "none", **variables}
        self._children.append(ForkedChild(line, words, log, env=environment, pipes=True))
        return self._children[-1]

    def run(self, line: str, typed: str | None = None, **variables: str) -> CompletedProcess[str]:
        """Run a command line to its end. `typed` is a line for its standard input."""
        child = self.start(line, **variables)
        if typed is not None:
            child.tell(typed)
        code = child.process.wait(SECONDS)
        return CompletedProcess(line, code, "\n".join(child.rest()), child.log.read_text())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for child in self._children:
            child.kill()
