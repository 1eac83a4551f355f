"""Chooses the Python interpreter for the process that signs certificates (`mint.py`), and shows it its packages.

`sys.executable` alone is not enough. In uWSGI or a frozen program it is no Python, and in isolated mode it does not
find packages that were installed with `pip install --target` or `--user`.
"""

from __future__ import annotations

import os
import sys
from typing import Final

from raftcluster.errors import Refusal

REMEDY: Final = "name a Python that can import raftcluster: raftcluster.set_interpreter(PATH)"
_PACKAGES: Final = ("raftcluster", "cryptography", "_cffi_backend", "msgpack")

_chosen: str | None = None


def set_interpreter(path: str | os.PathLike[str] | None) -> None:
    """Name the Python that signs certificates for all nodes of this process, or None for the default.

    Call this before `init` or `Node.open`. That Python is started without environment variables; if it needs some, name
    a script that sets them. A Python of this process's version is shown this process's packages, and any other needs
    raftcluster installed. So does the Python of a frozen program.
    """
    global _chosen
    _chosen = None if path is None else os.path.abspath(path)


def executable() -> str:
    """Return the path of the interpreter that signs certificates.

    That is the chosen one, or else this process's, or else that of the installation which is embedded in this process.
    Raises `Refusal` if there is none.
    """
    if _chosen is not None:
        return _chosen
    if sys.executable and not getattr(sys, "frozen", False):
        if any("python" in os.path.basename(each) for each in (sys.executable, os.path.realpath(sys.executable))):
            return sys.executable
    for prefix in (sys.exec_prefix, sys.base_exec_prefix):
        path = f"{prefix}/bin/python{sys.version_info.major}.{sys.version_info.minor}"
        if os.access(path, os.X_OK):
            return path
    problem = "a node signs certificates in a separate Python process, and this program has no Python to start"
    raise Refusal(problem, subject="interpreter", remedy=REMEDY)


def command(program: str) -> list[str]:
    """Return the command that runs `program` in isolated mode.

    The program is shown the folders from which this process has imported the packages for signing. Raises `Refusal` if
    there is no interpreter.
    """
    prelude = f"""import sys
if sys.implementation.cache_tag == {sys.implementation.cache_tag!a}:
    sys.path[:0] = [each for each in {_package_folders()!a} if each not in sys.path]
"""
    return [executable(), "-I", "-c", prelude + program]


def _package_folders() -> list[str]:
    """Return the folders from which this process has imported the packages for signing.

    They keep the order of `sys.path`, because a later folder may have another version of an earlier one's package.
    """
    if getattr(sys, "frozen", False):
        return []  # The folder of a frozen program has only parts of its packages, which would hide the whole ones.
    found = set()
    for name in _PACKAGES:
        module = sys.modules.get(name)
        if file := getattr(module, "__file__", None):
            folder = os.path.dirname(os.path.abspath(file))
            found.add(os.path.dirname(folder) if hasattr(module, "__path__") else folder)
    order = [*map(os.path.abspath, sys.path), *sorted(found)]
    return sorted(found, key=order.index)
