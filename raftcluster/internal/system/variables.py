"""Reads environment variables, as a shell would have read their file.

A shell drops the comment in a line such as `RAFTCLUSTER_WEB=127.0.0.1:9778  # status page`, but systemd's
EnvironmentFile and Docker's --env-file pass it on as part of the value. Docker also keeps quotes and spaces.
"""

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
    """Strip the comment, quotes and spaces around a variable's value. What the quotes enclose stays as it is."""
    quoted = _QUOTED.fullmatch(value)
    return quoted[2] if quoted else without_comment(value).strip()


def without_comment(value: str) -> str:
    """Strip the comment from a variable's value."""
    return _COMMENT.sub("", value).strip() if _COMMENT.search(value) else value
