"""The command line as a `ForkedChild`, which reports each file in the data directory that it uses as root."""

import os
import sys
from typing import Any

import raftcluster
from raftcluster.cli.main import main as command_line

USED_AS_ROOT = "used as root:"
UNRELATED_FOLDER = "unrelated"
VISITED = "visited the unrelated folder"
"""Printed if the command opens or lists `UNRELATED_FOLDER`, as any user."""
_FILE_EVENTS = ("open", "os.mkdir", "os.rename", "os.remove", "os.rmdir", "os.chmod", "os.truncate", "shutil.rmtree")

# Import the commands and the library once, before the forks.
_LOADED = [*command_line.commands.values(), *(getattr(raftcluster, name) for name in raftcluster.__all__)]


def main() -> None:
    directory = sys.argv[sys.argv.index("-C") + 1]

    def report(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _FILE_EVENTS and os.geteuid() == 0 and str(arguments[0]).startswith(f"{directory}/"):
            print(USED_AS_ROOT, event, arguments[0], file=sys.stderr)
        if event in ("open", "os.scandir", "os.listdir") and str(arguments[0]).endswith(UNRELATED_FOLDER):
            print(VISITED, file=sys.stderr)

    sys.addaudithook(report)
    command_line(prog_name="raftcluster")
