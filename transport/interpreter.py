"""Selects the Python interpreter for the library's child processes, and sets up its import path.

One child signs certificates (`mint.py`), and another runs the node of a `ServiceProcess`.

`sys.executable` alone is not enough. Under uWSGI or in a frozen application it is not a Python interpreter, and in
isolated mode it does not find packages that were installed with `pip install --target` or `--user`.
"""

import os
import sys
from typing import Final

from raftcluster.errors import Refusal

REMEDY: Final = "specify a Python interpreter that can import raftcluster: raftcluster.set_interpreter(PATH)"
_PACKAGES: Final = ("raftcluster", "cryptography", "_cffi_backend", "msgpack")
_FLAGS: Final = {
    "bytes_warning": "-b",
    "dont_write_bytecode": "-B",
    "ignore_environment": "-E",
    "isolated": "-I",
    "no_site": "-S",
    "no_user_site": "-s",
    "optimize": "-O",
}
"""The option for each attribute of `sys.flags` that changes what a program imports, or how it runs."""

_chosen: str | None = None


def set_interpreter(path: str | os.PathLike[str] | None) -> None:
    """Set the Python interpreter that signs certificates for all nodes in this process, or None for the default.

    Call this before `init` or `Node.open`. The interpreter is started without environment variables; if it needs any,
    pass a wrapper script that sets them. An interpreter of the same Python version as this process can import this
    process's packages. Any other version needs raftcluster installed, as does the interpreter for a frozen application.

    A `ServiceProcess` runs its node in this interpreter, too.
    """
    global _chosen
    _chosen = None if path is None else os.path.abspath(path)


def executable() -> str:
    """Return the path of the interpreter that signs certificates.

    In order of preference, this is the one passed to `set_interpreter`, this process's own, or that of the Python
    installation embedded in this process. Raises `Refusal` if there is none.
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
    problem = "a node signs certificates in a separate Python process, but no Python interpreter was found"
    raise Refusal(problem, subject="interpreter", remedy=REMEDY)


def command(program: str) -> list[str]:
    """Return the command that runs `program` in isolated mode.

    If the interpreter has the same Python version as this process, the folders from which this process imported the
    signing packages are added to the program's `sys.path`. Raises `Refusal` if there is no interpreter.
    """
    prelude = f"""import sys
if sys.implementation.cache_tag == {sys.implementation.cache_tag!a}:
    sys.path[:0] = [each for each in {_package_folders()!a} if each not in sys.path]
"""
    return [executable(), "-I", "-c", prelude + program]


def command_with_own_imports(program: str) -> list[str]:
    """Return the command that runs `program` so that it can import what this process can, such as the application.

    As for `command`, that holds only for an interpreter of the same Python version, and not for a frozen application.
    Raises `Refusal` if there is no interpreter.
    """
    folders = [] if getattr(sys, "frozen", False) else [*map(os.path.abspath, sys.path), *_package_folders()]
    prelude = f"""import sys
if sys.implementation.cache_tag == {sys.implementation.cache_tag!a}:
    sys.path[:] = dict.fromkeys({folders!a} + sys.path)
"""
    # The options of an embedded or frozen Python, or those of another interpreter, say nothing about this one.
    flags = own_flags() if executable() == sys.executable else []
    return [executable(), *flags, "-P", "-c", prelude + program]


def own_flags() -> list[str]:
    """Return the options with which this process's interpreter was started, except those for an interactive session."""
    flags = [option for name, option in _FLAGS.items() for _ in range(getattr(sys.flags, name))]
    flags += [f"-W{each}" for each in sys.warnoptions]
    options = sys._xoptions  # noqa: SLF001 - It is documented.
    return flags + [f"-X{name}" if value is True else f"-X{name}={value}" for name, value in options.items()]


def _package_folders() -> list[str]:
    """Return the folders from which this process imported the packages needed for signing.

    They are in `sys.path` order, because a later folder may contain another version of an earlier folder's package.
    """
    if getattr(sys, "frozen", False):
        return []  # A frozen application's folder has only partial packages, which would shadow the complete ones.
    found = set()
    for name in _PACKAGES:
        module = sys.modules.get(name)
        if file := getattr(module, "__file__", None):
            folder = os.path.dirname(os.path.abspath(file))
            found.add(os.path.dirname(folder) if hasattr(module, "__path__") else folder)
    order = [*map(os.path.abspath, sys.path), *sorted(found)]
    return sorted(found, key=order.index)
