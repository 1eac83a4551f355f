"""Former import paths: a module that has moved can still be imported under its previously documented name.

`sys.modules` holds a proxy under the old name. The proxy imports the real module on first use and returns that module's
own objects, so that `isinstance`, `except` and pickle work with both paths. The library itself only uses the current
names.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any, Final

FORMER: Final = {
    "raftcluster.control.client": "raftcluster.assembly.client",
    "raftcluster.control.server": "raftcluster.server.control_server",
    "raftcluster.discovery.candidate": "raftcluster.hosts.discovery.candidate",
    "raftcluster.discovery.domain": "raftcluster.hosts.discovery.dns_records",
    "raftcluster.discovery.inquiry": "raftcluster.hosts.discovery.provider",
    "raftcluster.discovery.keepalived": "raftcluster.hosts.discovery.keepalived",
    "raftcluster.discovery.pacemaker": "raftcluster.hosts.discovery.pacemaker",
    "raftcluster.discovery.site": "raftcluster.hosts.discovery.provider",
    "raftcluster.failpoints": "raftcluster.internal.failpoints",
    "raftcluster.heap": "raftcluster.internal.system.malloc",
    "raftcluster.iteration": "raftcluster.internal.waiting.aio",
    "raftcluster.limits": "raftcluster.assembly.former_limits",
    "raftcluster.machines.config.rules": "raftcluster.config.rules",
    "raftcluster.push.artefact": "raftcluster.hosts.installation.artefact",
    "raftcluster.push.build": "raftcluster.hosts.installation.artefact",
    "raftcluster.push.unit": "raftcluster.hosts.installation.paths",
    "raftcluster.pushing": "raftcluster.hosts.deployment",
    "raftcluster.server.client": "raftcluster.assembly.client",
    "raftcluster.version": "raftcluster.internal.version",
}
"""Maps each former name to the current one.

A former package only needs an entry if it defined names of its own. The entry must come before those of its modules.
"""
_EXISTING_PACKAGES: Final = ("raftcluster.server",)
"""Packages that still exist although one of their modules has moved. Importing one of them loads nothing else."""


class _ModuleProxy(ModuleType):
    """A lazy proxy for a module, registered under its former name."""

    def __init__(self, former: str, current: str) -> None:
        super().__init__(former, f"The former name of {current}.")
        self._current = current

    def __getattr__(self, name: str) -> Any:
        # Debuggers, test runners and `inspect` look for names such as __file__ in every module of a process.
        if name.startswith("__") and name != "__all__":
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        module = load(self._current)
        if name == "__all__":  # Without it, `from ... import *` would import the proxy's own names.
            return getattr(module, name, None) or [each for each in dir(module) if not each.startswith("_")]
        return getattr(module, name)

    def __dir__(self) -> list[str]:
        return dir(load(self._current))


def load(module: str) -> ModuleType:
    """Import a module on behalf of a `__getattr__`.

    An `AttributeError` during the import is converted to `ImportError`, since Python would mistake it for a missing
    attribute and swallow it.
    """
    from importlib import import_module  # Lazy, so that the process that issues certificates starts fast.

    try:
        return import_module(module)
    except AttributeError as error:
        raise ImportError(f"{module} cannot be imported: {error}", name=module) from error


def register(names: Mapping[str, str] = FORMER) -> None:
    """Make modules and their packages importable under their former names, without importing the moved modules."""
    for former, current in names.items():
        package, _, name = former.rpartition(".")
        if package in _EXISTING_PACKAGES:
            load(package)
        elif package not in sys.modules:
            register({package: current.rpartition(".")[0]})
        module = sys.modules[former] = _ModuleProxy(former, current)
        setattr(sys.modules[package], name, module)
