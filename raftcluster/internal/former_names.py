"""Former import paths: a module that has moved can still be imported under its once documented name.

Under that name `sys.modules` holds a stand-in, which imports the module when it is first used and returns the module's
own objects, so that `isinstance`, `except` and pickle work with both paths. Code of this library uses the current names
only.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any, Final

FORMER: Final = {
    "raftcluster.control.client": "raftcluster.assembly.client",
    "raftcluster.control.server": "raftcluster.server.call_server",
    "raftcluster.discovery.candidate": "raftcluster.hosts.discovery.candidate",
    "raftcluster.discovery.domain": "raftcluster.hosts.discovery.dns_records",
    "raftcluster.discovery.inquiry": "raftcluster.hosts.discovery.provider",
    "raftcluster.discovery.keepalived": "raftcluster.hosts.discovery.keepalived",
    "raftcluster.discovery.pacemaker": "raftcluster.hosts.discovery.pacemaker",
    "raftcluster.discovery.site": "raftcluster.hosts.discovery.provider",
    "raftcluster.failpoints": "raftcluster.internal.failpoints",
    "raftcluster.heap": "raftcluster.internal.malloc",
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

A former package needs a line, above its modules, only if it had names of its own.
"""
_PRESENT_PACKAGES: Final = ("raftcluster.server",)
"""These packages have lost a module, but are still there. Importing one loads nothing else."""


class _StandIn(ModuleType):
    """A module under its former name."""

    def __init__(self, former: str, current: str) -> None:
        super().__init__(former, f"The former name of {current}.")
        self._current = current

    def __getattr__(self, name: str) -> Any:
        # Debuggers, test runners and `inspect` look for names such as __file__ in every module of a process.
        if name.startswith("__") and name != "__all__":
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        module = load(self._current)
        if name == "__all__":  # without it `from ... import *` would read the stand-in's own names
            return getattr(module, name, None) or [each for each in dir(module) if not each.startswith("_")]
        return getattr(module, name)

    def __dir__(self) -> list[str]:
        return dir(load(self._current))


def load(module: str) -> ModuleType:
    """Import a module on behalf of a `__getattr__`.

    An `AttributeError` of the import becomes an `ImportError`, since Python would take it for a missing name and drop
    it.
    """
    from importlib import import_module  # not needed by the process that issues certificates, which must start fast

    try:
        return import_module(module)
    except AttributeError as error:
        raise ImportError(f"{module} cannot be imported: {error}", name=module) from error


def register(names: Mapping[str, str] = FORMER) -> None:
    """Make modules importable under their former names, and the packages of these. Imports none of them."""
    for former, current in names.items():
        package, _, name = former.rpartition(".")
        if package in _PRESENT_PACKAGES:
            load(package)
        elif package not in sys.modules:
            register({package: current.rpartition(".")[0]})
        module = sys.modules[former] = _StandIn(former, current)
        setattr(sys.modules[package], name, module)
