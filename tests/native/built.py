"""The C extension, for the tests that call it directly."""

from importlib import import_module
from types import ModuleType


def built_extension() -> ModuleType:
    """Import the extension. Only tests may call this, because pytest must be able to import their files without it."""
    return import_module("raftcluster.native.extension")
