"""Finds the postgrey processes of this host, and reads their command lines."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_FIRST_USER: Final = 1000
_SHORT: Final = {"i": "inet", "u": "unix", "d": "daemonize", "v": "verbose", "q": "quiet"}

Options = dict[str, list[str]]
"""Maps each option's name to its values, in order. The value of a flag is an empty string."""


def running_postgreys() -> Iterator[tuple[str, Options]]:
    """Yield the process id and the options of each running postgrey.

    Any user can name a process `postgrey`, so only processes of a system account or of the calling user count.
    """
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            line = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            if re.match(r"(\S*/)?postgrey ", line):
                user = int((process / "status").read_text(encoding="utf-8").partition("\nUid:")[2].split()[0])
                if user < _FIRST_USER or user == os.getuid():
                    yield process.name, parse_options(line)


def parse_options(line: str) -> Options:
    """Parse an unquoted command line, as a process listing shows it. Each value extends to the next option."""
    options: Options = {}
    _, *parts = re.split(r"(?:^|\s)--?([a-z][a-z0-9-]*)(?:=|(?=\s|$))", line)
    for name, text in zip(parts[::2], parts[1::2], strict=True):
        value = re.sub(r"""^(["'])(.*)\1$""", r"\2", text.strip())
        options.setdefault(_SHORT.get(name, name), []).append(value)
    return options
