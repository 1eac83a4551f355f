"""Reads environment variables, stripping any trailing comment.

A shell drops the comment in a line such as `RAFTCLUSTER_WEB=127.0.0.1:9778  # status page`, but systemd's
EnvironmentFile and Docker's --env-file pass it on as part of the value.
"""

from __future__ import annotations

import os
import re
from typing import Final

_COMMENT: Final = re.compile(r"(?:^|\s)#.*|#\s.*")
"""Pattern for a trailing comment: a # with whitespace before or after it, or at the start of the value.

After a quoted value, systemd drops the spaces before the #, so only the space after it remains.
"""


def read_variable(name: str) -> str:
    """Return the value of an environment variable without its comment, or "" if it is not set."""
    return without_comment(os.environ.get(name, ""))


def without_comment(value: str) -> str:
    """Strip the comment from a variable's value. A # in the name of an existing file or folder is not a comment."""
    comment = _COMMENT.search(value)
    if comment is None:
        return value
    path = value[: comment.start()] + comment[0].partition("/")[0]
    if os.path.lexists(path.removeprefix("unix:")):
        return value
    return _COMMENT.sub("", value).strip()
