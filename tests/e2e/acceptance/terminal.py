"""A terminal on a machine, at which an operator types commands and answers their questions."""

import errno
import os
import re
import select
import subprocess
import time
from collections.abc import Iterator, Mapping

from tests.e2e.acceptance.layers import shell
from tests.e2e.machines import Machine

SECONDS = 900
SCREEN = ("TERM=dumb", "COLUMNS=200", "LINES=50")


class Terminal:
    """Everything that is typed and shown is also printed, so the report of a failed test has the whole session."""

    def __init__(self, machine: Machine, user: str = "root") -> None:
        self.machine = machine
        self._user = user

    def type(self, line: str, answers: Mapping[str, str] | None = None, *, exit_code: int = 0) -> str:
        """Run a command line, check its exit code, and return what it has shown.

        `answers` maps regular expressions to the replies to the prompts that they match. Each must be asked for.
        """
        answers = answers or {}
        print(f"{self._user}@{self.machine.name}: {line}", flush=True)
        ours, theirs = os.openpty()
        words = self.machine.command(["setsid", "--ctty", "--wait", *shell(self._user, line, *SCREEN)])
        with subprocess.Popen(words, stdin=theirs, stdout=theirs, stderr=theirs) as process:
            os.close(theirs)
            try:
                shown, asked = _converse(ours, answers)
                process.wait(SECONDS)
            finally:
                process.kill()
                os.close(ours)
        where = f"`{line}` on {self.machine.name}"
        assert process.returncode == exit_code, f"{where} exited with {process.returncode}:\n{shown}"
        assert asked == set(answers), f"{where} did not ask for {set(answers) - asked}:\n{shown}"
        return shown


def _converse(terminal: int, answers: Mapping[str, str]) -> tuple[str, set[str]]:
    """Answer prompts until the command ends. Return its output, and the questions that it has asked."""
    shown = ""
    asked = set()
    for text in _output(terminal):
        print(text, end="", flush=True)
        shown += text
        last_line = shown.rpartition("\n")[2]
        for question, answer in answers.items():
            if last_line.endswith(": ") and re.search(question, last_line):
                os.write(terminal, f"{answer}\n".encode())
                asked.add(question)
    return shown, asked


def _output(terminal: int) -> Iterator[str]:
    end = time.monotonic() + SECONDS
    while select.select([terminal], [], [], max(0, end - time.monotonic()))[0]:
        try:
            data = os.read(terminal, 65536)
        except OSError as error:
            if error.errno == errno.EIO:  # The other side is closed.
                return
            raise
        if text := data.decode(errors="replace").replace("\r", ""):
            yield text
    raise AssertionError(f"the command did not end within {SECONDS} s")
