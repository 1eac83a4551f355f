"""The path of a Unix socket, in a form that stays valid when the application changes its working directory."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

_LONGEST_PATH_BYTES: Final = 107
"""Maximum length of a Unix socket path on Linux."""


def lasting_path(path: str | os.PathLike[str]) -> str:
    """Return `path` as an absolute path.

    A relative path is returned unchanged if its absolute form would be too long for a socket. So are abstract socket
    names and strings that look like network addresses.
    """
    given = os.fspath(path)
    if given.startswith("\0") or (":" in given and not os.path.exists(given)):  # Abstract, or a network address.
        return given
    absolute = str(Path(given).absolute())
    return absolute if len(os.fsencode(absolute)) <= _LONGEST_PATH_BYTES else given
