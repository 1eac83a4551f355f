"""Reads environment variables without the comment at their end.

A shell drops the comment of a line such as `RAFTCLUSTER_WEB=127.0.0.1:9778  # status page`. But systemd's
EnvironmentFile and Docker's --env-file hand it over as a part of the value.
"""

from __future__ import annotations

import os
import re
from typing import Final

_COMMENT: Final = re.compile(r"(?:^|\s)#.*|#\s.*")
"""After a value in quotes, systemd drops the spaces before the comment, so that only the one within it is left."""


def read_variable(name: str) -> str:
    """Return the value of an environment variable without its comment, or "" if it is not set."""
    return without_comment(os.environ.get(name, ""))


def without_comment(value: str) -> str:
    """Return a variable's value without its comment. A # in the name of a file or folder that exists begins none."""
    comment = _COMMENT.search(value)
    if comment is None:
        return value
    path = value[: comment.start()] + comment[0].partition("/")[0]
    if os.path.lexists(path.removeprefix("unix:")):
        return value
    return _COMMENT.sub("", value).strip()
