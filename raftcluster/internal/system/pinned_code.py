"""Keeps a running node on the release with which it started, although it imports some of its code only later.

A module that lists another in `__lazy_modules__` imports it at its first use, which may be months after the start. By
then, an upgrade may have replaced the package's files, or the process may have lost access to them through a `chroot`
or by dropping privileges. So a starting node reads the sources that are not imported yet, which costs a small fraction
of importing them, and later imports get exactly those.

This covers only the package's own code. A module that is imported lazily must therefore read no file of the package
while it is imported, and must need no library that a starting node lacks. `tests/conventions/test_import_weight.py`
checks both.
"""

from __future__ import annotations

import os
import sys
import types
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from typing import Any, Final

_PACKAGE: Final = "raftcluster"
_LIBRARIES: Final = ("csv", "sortedcontainers")
"""The libraries that only lazily imported modules use."""
_LAZY: Final[Any] = getattr(types, "LazyImportType", None)  # Python 3.14 has no lazy imports.


@cache
def pin_code() -> None:
    """Make later imports of the package's modules independent of its files. Only the first call has an effect."""
    for library in _LIBRARIES:
        import_module(library)
    package = sys.modules[_PACKAGE]
    if hasattr(sys, "frozen") or not os.path.isfile(package.__file__ or ""):
        import_lazy_modules()  # An archive or a frozen program has no files that could be read one by one.
        return
    finder = _PinnedFinder(dict(_unimported_sources(_PACKAGE, package.__path__[0])))
    # Finders that come earlier, such as that of the C extension, keep their precedence.
    position = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
    sys.meta_path.insert(position, finder)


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
        self._source = self.get_data(path)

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


def _unimported_sources(package: str, folder: str) -> Iterator[tuple[str, _PinnedLoader]]:
    """Yield the name and a loader of each module in `folder` or below that is readable, and not imported yet."""
    with suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            stem, suffix = os.path.splitext(entry.name)
            name = package if stem == "__init__" else f"{package}.{stem}"
            if suffix == ".py" and name not in sys.modules:
                with suppress(OSError):
                    yield name, _PinnedLoader(name, entry.path)
            elif not suffix and stem != "__pycache__":
                yield from _unimported_sources(name, entry.path)
