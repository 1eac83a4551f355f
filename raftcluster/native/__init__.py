"""The optional C extension, which speeds up the inner loops over checks. It is not used for Raft, its log or the links.

A function or class decorated with `@kernel` is a *component*. It has a Cython version of the same name, in the `.pxi`
file next to its module. A component takes and returns bytes and plain values, and receives its constants as arguments.
It may decline an unusual case before it has changed anything, and its caller then falls back to the general path. Nodes
with and without the extension therefore have identical tables, and can be in the same cluster. `tests/native/` runs the
two versions side by side.

Without a compiler, the package is installed without the extension. Setting `RAFTCLUSTER_EXTENSION=off` in the
environment disables it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

from raftcluster.internal.arguments import to_switch
from raftcluster.internal.system.variables import read_variable
from raftcluster.native.sources import checksum

VARIABLE: Final = "RAFTCLUSTER_EXTENSION"

F = TypeVar("F", bound=Callable[..., Any])


def is_turned_off() -> bool:
    """Return True if the extension is disabled by the environment variable."""
    return to_switch(read_variable(VARIABLE)) is False


def _load() -> tuple[Any, str]:
    """Return the extension's module, or None if it is not used, together with a description of its state."""
    if is_turned_off():
        return None, f"off ({VARIABLE})"
    try:
        import raftcluster.native.extension as extension
    except ModuleNotFoundError:
        return None, "not built for this Python"
    except ImportError as error:
        return None, f"cannot be loaded: {error}"
    if checksum() not in (0, extension.CHECKSUM):
        return None, "outdated: pip install --editable . builds it again"
    return extension, "in use"


_module, _state = _load()
EXTENSION: Any = _module
"""The extension's module, or None if it is not in use."""
EXTENSION_STATE: str = _state
"""The string "in use" if the C extension is in use, and otherwise the reason why it is not."""
COST: Final = (
    "checks use more CPU time without it; install gcc and python3-dev where you ran pip (with `setup`, on the "
    'workstation), then reinstall raftcluster: see "The C extension" in docs/cluster/install.md'
)


PLAIN: Final[dict[str, Any]] = {}
"""Maps the name of each component to its Python version."""


def kernel(plain: F) -> F:
    """Return the extension's version of the component `plain`, or `plain` itself if the extension is not in use."""
    PLAIN[plain.__name__] = plain
    return plain if EXTENSION is None else cast(F, getattr(EXTENSION, plain.__name__))
