"""The optional C extension: the usual case of the functions that every check goes through. Raft, its log and the links have no part in it.

A function marked `@in_c` has a counterpart in Cython, in the `.pxi` file beside its module. The Python function is the specification.
The counterpart has the same results and effects; for anything unusual, it calls the Python function before it has changed anything.
So nodes with and without the extension have equal tables, and share a cluster. `tests/native/` runs the two side by side.

A class with the base `FieldsInC` keeps the attributes that its counterparts use in a C structure. Python reads and writes them as usual, so
either side can continue where the other has stopped. With the extension, these attributes accept only their declared types.

Without a compiler the package is installed without the extension. `RAFTCLUSTER_EXTENSION=off` in the environment leaves it unused.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

from raftcluster.native.sources import checksum

VARIABLE: Final = "RAFTCLUSTER_EXTENSION"

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")


def is_turned_off() -> bool:
    """True if the environment asks to leave the extension unused."""
    return os.environ.get(VARIABLE, "").strip().lower() in ("off", "no", "false", "0")


def _load() -> tuple[Any, str]:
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


EXTENSION, EXTENSION_STATE = _load()
"""The module or None, and the reason for people."""
COST: Final = "checks take more processor time without it; install gcc and python3-dev, then raftcluster once more"


PLAIN: Final[dict[str, Any]] = {}
"""The Python version of each component, by name."""


def kernel(plain: F) -> F:
    """The extension's function or class that has the name of `plain`; without the extension `plain` itself."""
    PLAIN[plain.__name__] = plain
    return plain if EXTENSION is None else cast(F, getattr(EXTENSION, plain.__name__))


def in_c(function: F) -> F:
    """The counterpart of `function`, which has it as `__wrapped__`; without the extension `function` itself."""
    if EXTENSION is None:
        return function
    return cast(F, update_wrapper(EXTENSION.counterpart_of(function), function))


class FieldsInC(Generic[T]):
    """`FieldsInC["Name"]` is the extension's class of that name, or `object`."""

    if not TYPE_CHECKING:

        def __class_getitem__(cls, name: str) -> type:
            return object if EXTENSION is None else getattr(EXTENSION, name)
