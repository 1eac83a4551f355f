"""The systemd unit for a program that pip has installed. It is made like the units of `setup` and of the package."""

from pathlib import Path
from typing import Final

from raftcluster.hosts.installation import paths

FILE: Final = Path(__file__).parents[2] / "examples/raftcluster.service"
_ORIGIN: Final = "# This is the service for an installation with pip. `./run docs` writes this file."


def text() -> str:
    """Return the content of `FILE`."""
    return paths.unit(paths.COMMAND, paths.DIRECTORY, _ORIGIN)
