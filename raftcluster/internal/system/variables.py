"""Reads environment variables, as a shell would have read their file.

A shell drops the comment in a line such as `RAFTCLUSTER_WEB=127.0.0.1:9778  # status page`, but systemd's
EnvironmentFile and Docker's --env-file pass it on as part of the value. Docker also keeps quotes and spaces.
"""

from __future__ import annotations

import os
import re
from typing import Final

_COMMENT: Final = re.compile(r"(?:^|\s)#.*|#\s.*")
"""Pattern for a trailing comment: a # with whitespace before or after it, or at the start of the value.

After a quoted value, systemd drops the spaces before the #, so only the space after it remains.
"""
_QUOTED: Final = re.compile(r"""\s*(["'])((?:(?!\1).)*)\1\s*(?:#.*)?""")


def read_variable(name: str) -> str:
    """Return the `plain_value` of an environment variable, or "" if it is not set."""
    return plain_value(os.environ.get(name, ""))


def plain_value(value: str) -> str:
    """Strip the comment, quotes and spaces around a variable's value, unless a file or folder has that very name."""
    if quoted := _QUOTED.fullmatch(value):
        return quoted[2]
    value = without_comment(value)
    return value if os.path.lexists(value.removeprefix("unix:")) else value.strip()


def without_comment(value: str) -> str:
    """Strip the comment from a variable's value. A # in the name of an existing file or folder is not a comment."""
    comment = _COMMENT.search(value)
    if comment is None:
        return value
    path = value[: comment.start()] + comment[0].partition("/")[0]
    if os.path.lexists(path.removeprefix("unix:")):
        return value
    return _COMMENT.sub("", value).strip()
