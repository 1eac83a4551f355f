"""Runs a released program that keeps data, and runs it again after an hour, after a week and after a year."""

import re
import shlex
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.chaos.nodes import clock_variables
from tests.released.releases import environment
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import free_ports

SECONDS = 90.0
PAUSES = {"at first": 0, "after an hour": 3660, "after a week": 7 * 86_400, "after a year": 365 * 86_400}
"""The seconds before each run. The hour has a minute more, because a `RateLimit` may count for a sixtieth longer."""
_PORTS = ("9771", "9772", "9773", "9777", "8001", "9000", "10025", "10031")


class Computer:
    """A folder and a wall clock. A program's ports become free ones, and its /var/lib becomes the folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.library = ROOT
        """The programs import raftcluster from this folder."""
        self.seconds_ahead = 0
        self.running = ExitStack()
        """Closing this stops the programs that still run."""
        self.ports = dict(zip(_PORTS, free_ports(len(_PORTS)), strict=True))

    @property
    def is_new(self) -> bool:
        return self.seconds_ahead == 0

    def localize(self, text: str) -> str:
        """Return a program or a command line with this computer's ports and folder, on loopback."""
        places = {**self.ports, "/var/lib/": "./", "0.0.0.0": "127.0.0.1"}
        return re.sub("|".join(map(re.escape, places)), lambda found: str(places[found[0]]), text)

    def start(self, line: str) -> Child:
        """Start `python SCRIPT ...` or `raftcluster ...`, and return at once."""
        clock = self.folder / f"clock{self.seconds_ahead}"
        if not clock.exists():
            clock.write_text(f"+{self.seconds_ahead}")
        variables = clock_variables(clock) | environment(self.library)
        words = shlex.split(self.localize(line))
        command = [sys.executable, "-P", "-m", "tests.support.dated_program", str(self.folder), *words]
        child = Child(line, command, self.folder / "errors.log", env=variables, pipes=True)
        self.running.callback(child.stop)
        return child

    def run(self, line: str) -> list[str]:
        """Run a command line that must succeed, and return the lines that it has printed."""
        child = self.start(line)
        assert child.process.wait(SECONDS) == 0, child.tail()
        return child.rest()


class Program(NamedTuple):
    """A program that keeps data, and what its user does and sees."""

    files: Callable[[Path], dict[str, str]]
    """It takes the program's files from the folder of a release, and returns their texts by their names."""
    use: Callable[[Computer], list[str]]
    """It uses the program once, and returns the output."""
    printed: list[list[str]]
    """The output after each of `PAUSES`, under the newest release."""
    new_after: str | None = None
    """For a program that is not released yet, the newest release at the time when it was added."""
    last_in: str | None = None
    """For a program that the manual has dropped, the last release that has it. Delete it after the next release."""


def assert_same_output(program: Program, released: Path, folder: Path, library: Path = ROOT) -> None:
    """Use a release's program under that release, and after each pause under the library in the folder `library`."""
    folder.mkdir()
    computer = Computer(folder)
    for name, text in program.files(released).items():
        (folder / name).write_text(computer.localize(text))
    computer.library = released
    for (when, seconds), expected in zip(PAUSES.items(), program.printed, strict=True):
        computer.seconds_ahead += seconds
        with computer.running:
            printed = program.use(computer)
        assert printed == expected, f"{when}, the program printed {printed} instead of {expected}"
        computer.library = library
