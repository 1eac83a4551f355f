"""Locating and importing the MODULE of an application's name, MODULE:NAME.

A name such as `shop.cluster` is looked up on the interpreter's normal import path. We do not add the current directory,
since root may run the command from anywhere. A path such as `./limits.py` names its directory explicitly, and root
imports from it only if no other user could have put code there.
"""

import marshal  # noqa: TID251 - It only copies code that this process has just compiled.
import os
import stat
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

from raftcluster.errors import Rejected
from raftcluster.internal.system.file_status import is_dir, is_file

_CODE_SUFFIXES: Final = (".py", ".pyc", ".so")


def import_app_module(place: str) -> ModuleType:
    """Import the module with this name or path. Raises `Rejected` with the reason if that fails."""
    if is_path(place):
        return _import_file(place)
    if not all(word.isidentifier() for word in place.split(".")):
        raise _refusal(f"{place!r} is not the name of a module", "write it as for `import`, or give a file's path")
    return _import(place)


def load_sources_like_pyc() -> None:
    """Make modules that this process imports from source behave as they do from a .pyc file.

    The compiler fills a set literal in the order written, and a .pyc file in sorted order, so the two iterate
    differently. This affects all imports, so call it only in a process that runs nothing but a node.
    """
    compile_source = SourceFileLoader.source_to_code

    def source_to_code(*arguments: Any, **named: Any) -> CodeType:
        code: CodeType = marshal.loads(marshal.dumps(compile_source(*arguments, **named)))
        return code

    SourceFileLoader.source_to_code = source_to_code  # type: ignore[method-assign]


def is_path(place: str) -> bool:
    """Return True if `place` is a file path, False if it is a module name."""
    return place.endswith(".py") or os.sep in place


def _import_file(place: str) -> ModuleType:
    """Import a file under its fully qualified name, so that the application's other modules see the same module."""
    file = Path(os.path.realpath(os.path.expanduser(place)))
    if file.suffix != ".py":
        raise _refusal("it is not a Python file", f"give a path that ends in .py in place of {place}")
    try:
        file.open("rb").close()
    except OSError as error:
        remedy = (
            f"check {file} and its permissions; the systemd service needs an absolute path outside home directories"
        )
        raise _refusal(f"{file.name} cannot be read: {error.strerror}", remedy) from None
    words = [] if file.stem == "__init__" else [file.stem]
    folder = file.parent
    while _is_package(folder):
        words.insert(0, folder.name)
        folder = folder.parent
    if not words or "." in file.stem:
        raise _refusal(
            f"{file.name} cannot be imported under its name", f"rename {file}, or its folder, to a plain word"
        )
    if os.geteuid() == 0:
        _check_only_root_writes(folder)
    name = ".".join(words)
    if words[0] not in sys.stdlib_module_names:
        sys.path.insert(0, str(folder))
        if words[0] not in sys.modules or name in sys.modules:
            module = _import(name)
            if os.path.realpath(getattr(module, "__file__", None) or "") == str(file):
                return module
    raise _refusal(f"{file.name} cannot be imported, because another module is called {words[0]}", f"rename {file}")


def _is_package(folder: Path) -> bool:
    return folder.name.isidentifier() and os.path.isfile(folder / "__init__.py")


def _import(name: str) -> ModuleType:
    try:
        return import_module(name)
    except SystemExit as error:
        remedy = 'move its script code under `if __name__ == "__main__":`'
        raise _refusal(f"{name} exits the process when it is imported", remedy) from error
    except Exception as error:
        remedy = "correct it; the traceback is above"
        if isinstance(error, ModuleNotFoundError) and error.name:
            if f"{name}.".startswith(f"{error.name}."):
                raise _not_found(name) from None
            remedy = f"install its dependencies for {sys.executable}, which runs this command"
        raise _refusal(f"importing {name} raised {type(error).__name__}: {error}", remedy) from error


def _not_found(name: str) -> Rejected:
    nearby = f"./{name.replace('.', os.sep)}"
    files = [each for each in (f"{nearby}.py", f"{nearby}/__init__.py") if os.path.isfile(each)]
    if files:
        remedy = f"the current directory is not searched: write {files[0]} in place of {name}"
    else:
        remedy = f"install it for {sys.executable}, or give the path of its file, as in /opt/shop/limits.py:Limits"
    return _refusal(f"this Python has no module {name}", remedy)


def _check_only_root_writes(folder: Path) -> None:
    """Raise `Rejected` if a non-root user could replace the modules in `folder`, or add one that shadows them."""
    for path in (folder, *_code_in(folder, set())):
        real = Path(os.path.realpath(path))
        for each in (real, *real.parents):
            found = each.stat()
            is_shared = found.st_mode & stat.S_IWOTH or (found.st_mode & stat.S_IWGRP and found.st_gid != 0)
            # In a sticky directory such as /tmp, others can add entries but cannot replace root's.
            is_protected = each != real and found.st_mode & stat.S_ISVTX
            if found.st_uid != 0 or (is_shared and not is_protected):
                remedy = f"another user can change {each}: move {folder} to where only root can change it"
                raise _refusal("refusing to import as root from a folder that another user can change", remedy)


def _code_in(folder: Path, seen: set[str]) -> Iterator[Path]:
    """Recursively yield the modules, packages and cached bytecode in `folder`. `seen` guards against symlink loops."""
    if (real := os.path.realpath(folder)) in seen:
        return
    seen.add(real)
    for entry in folder.iterdir():
        if entry.suffix in _CODE_SUFFIXES and is_file(entry):
            yield entry
        elif is_dir(entry) and (entry.name == "__pycache__" or _is_package(entry)):
            yield entry
            yield from _code_in(entry, seen)


def _refusal(text: str, remedy: str) -> Rejected:
    return Rejected(f"cannot load the app: {text}", subject="app", remedy=remedy)
