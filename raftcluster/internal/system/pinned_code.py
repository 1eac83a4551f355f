"""Keeps a process on the release with which it started, although it imports some of its code only later.

A module that lists another in `__lazy_modules__` imports it at its first use, which may be months after the start. By
then, an upgrade may have replaced the package's files, or the process may have lost access to them through a `chroot`
or by dropping privileges. So a starting node reads the sources that are not imported yet, which costs a small fraction
of importing them, and later imports get exactly those. A worker does the same for the parts that it imports when it
is created.

This covers only the package's own code. A module that is imported lazily must therefore read no file of the package
while it is imported, and must need no library that a starting node lacks. `tests/conventions/test_import_weight.py`
checks both.
"""

from __future__ import annotations

import os
import sys
import types
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, spec_from_file_location
from typing import Any, Final

_PACKAGE: Final = "raftcluster"
_LIBRARIES: Final = ("csv", "platform")
"""The small libraries that only lazily imported modules use."""
_PINNED_LIBRARY: Final = "sortedcontainers"
"""A larger one. It is pure Python, so it can be pinned like the package."""
_LAZY: Final[Any] = getattr(types, "LazyImportType", None)  # Python 3.14 has no lazy imports.


@cache
def pin_code() -> None:
    """Make later imports of the package's modules independent of its files. Only the first call has an effect."""
    for library in _LIBRARIES:
        import_module(library)
    if _pin(_PINNED_LIBRARY) is None:
        import_module(_PINNED_LIBRARY)
    if _pin(_PACKAGE) is None:
        import_lazy_modules()


def import_later(imports: Callable[[], None], parts: Collection[str]) -> Callable[[], None]:
    """Return a function that calls `imports` once, with the sources that the package has now.

    A fork calls it too, so that the children share the modules, and do not each have to import them.
    Without lazy imports, the modules need more than `parts`, including libraries, so `imports` is called at once.

    Args:
        imports: A function that imports some of the package's modules.
        parts: The modules and packages that contain all of those, by their names within the package.
    """
    pinned = None if _LAZY is None else _pin(_PACKAGE, parts)

    @cache
    def import_now() -> None:
        imports()
        if pinned is not None:
            pinned.clear()

    if pinned is None:
        import_now()
    else:
        os.register_at_fork(before=import_now)
    return import_now


def _pin(package: str, parts: Collection[str] = ()) -> dict[str, _PinnedLoader] | None:
    """Direct later imports from `package`, or only from its `parts`, to the present sources, and return their loaders.

    Returns None for an archive or a frozen program, which has no files that could be read one by one.
    """
    spec = find_spec(package)
    if hasattr(sys, "frozen") or spec is None or spec.origin is None or not os.path.isfile(spec.origin):
        return None
    folder = os.path.dirname(spec.origin)
    paths = {f"{package}.{part}": os.path.join(folder, *part.split(".")) for part in parts} or {package: folder}
    loaders: dict[str, _PinnedLoader] = {}
    for name, path in paths.items():
        for module, file in _sources(name, path):
            if module not in sys.modules:
                with suppress(OSError):
                    loaders[module] = _PinnedLoader(module, file)
    # Finders that come earlier, such as that of the C extension, keep their precedence.
    position = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
    sys.meta_path.insert(position, _PinnedFinder(loaders))
    return loaders


def import_lazy_modules() -> None:
    """Import all that the package's modules have put off, and all that those put off in turn."""
    done: set[str] = set()
    while modules := {name for name in sys.modules.copy() if name.partition(".")[0] == _PACKAGE} - done:
        done |= modules
        for name in modules:
            for value in vars(sys.modules[name]).copy().values():
                if type(value) is _LAZY:
                    value.resolve()


class _PinnedLoader(SourceFileLoader):
    """Loads a module from the source that its file once had."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        with open(path, "rb", buffering=0) as file:  # Cheaper than `get_data`, for hundreds of files.
            self._source = file.readall()

    def get_code(self, fullname: str) -> types.CodeType | None:
        # Python's cached bytecode saves the compilation. The file is compared twice, since an upgrade may be under way.
        with suppress(OSError, SyntaxError):
            if self._is_unchanged():
                code = super().get_code(fullname)
                if self._is_unchanged():
                    return code
        return self.source_to_code(self._source, self.path)

    def _is_unchanged(self) -> bool:
        return self.get_data(self.path) == self._source


class _PinnedFinder:
    """Directs the imports of the pinned modules, and of nothing else, to their loaders."""

    def __init__(self, loaders: dict[str, _PinnedLoader]) -> None:
        self._loaders = loaders

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        loader = self._loaders.get(name)
        return None if loader is None else spec_from_file_location(name, loader.path, loader=loader)


def _sources(name: str, path: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the file of each module in a package, or of a single module. `path` lacks the suffix."""
    try:
        entries = os.listdir(path)
    except OSError:
        yield name, f"{path}.py"
        return
    for entry in entries:
        stem, dot, suffix = entry.partition(".")
        if suffix == "py":
            yield name if stem == "__init__" else f"{name}.{stem}", f"{path}/{entry}"
        elif not dot and stem != "__pycache__":
            yield from _sources(f"{name}.{stem}", f"{path}/{stem}")
