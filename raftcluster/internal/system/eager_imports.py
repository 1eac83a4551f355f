"""Resolves lazy imports in advance, for a node.

`__lazy_modules__` lets commands start quickly. A node cannot import later, because an upgrade may have replaced the
package's files by then, or the process may have lost access to them through a `chroot` or by dropping privileges.
"""

import sys
import types
from typing import Final

_LAZY: Final = getattr(types, "LazyImportType", None)  # Python 3.14 has no lazy imports.


def resolve_lazy_imports(module: types.ModuleType) -> None:
    """Perform the lazy imports at the top level of `module`."""
    for name, value in vars(module).copy().items():
        if type(value) is _LAZY:
            getattr(module, name)


def resolve_own_lazy_imports() -> None:
    """Perform the lazy imports of the library's loaded modules, and those of the modules that this loads."""
    done: set[str] = set()
    while names := {name for name in sys.modules.copy() if name.partition(".")[0] == "raftcluster"} - done:
        done |= names
        for name in sorted(names):
            if module := sys.modules.get(name):
                resolve_lazy_imports(module)
