"""Reads the service's environment file on behalf of a command run from a shell, which lacks those variables."""

import os
import re
import shlex
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from raftcluster.hosts.installation import paths
from raftcluster.internal.system.directory_owner import as_caller
from raftcluster.internal.system.launcher import is_installed_for
from raftcluster.internal.system.variables import plain_value, without_comment

_ASSIGNMENT: Final = re.compile(
    r"""
    ^[ \t]* (?:export[ \t]+)? (?P<name>\w+) [ \t]*=[ \t]*
    (?: '(?P<single>[^']*)' | "(?P<double>(?:\\[\s\S]|[^"\\])*)" | (?P<bare>(?:\\[\s\S]|[^\\\n])*) )
    """,
    re.MULTILINE | re.VERBOSE,
)
"""Matches a variable assignment as systemd parses it, or as the shell does on a host without systemd."""


@as_caller()
def service_variables(directory: Path) -> dict[str, str]:
    """Return the variables in the service's environment file.

    There are none if the file cannot be read, or if the service uses a different data directory.
    """
    if not is_installed_for(directory):
        return {}
    try:
        return _variables(os.fsdecode(Path(paths.OPTIONS).read_bytes()))
    except OSError:
        return {}


def service_setting(directory: Path, name: str) -> str:
    """Return the value that the `service_variables` give an option of `serve`, such as "app", or "" if none."""
    variables = service_variables(directory)
    value = plain_value(variables.get(f"RAFTCLUSTER_{name.upper()}", ""))
    options = without_comment(variables.get("RAFTCLUSTER_OPTIONS", ""))
    option = f"--{name.replace('_', '-')}"
    with suppress(ValueError):  # A quote is not closed.
        for word, following in pairwise([*shlex.split(options), ""]):
            if word == option:
                value = following
            elif word.startswith(f"{option}="):
                value = word.partition("=")[2]
    return value


def _variables(text: str) -> dict[str, str]:
    variables = {}
    for found in _ASSIGNMENT.finditer(text):
        if found["single"] is not None:
            value = found["single"]
        elif found["double"] is not None:
            value = re.sub(r'\\(?:\n|([$`"\\]))', r"\1", found["double"])
        else:
            value = re.sub(r"\\(?:\n|(.))", r"\1", found["bare"])
        variables[found["name"]] = value
    return variables
