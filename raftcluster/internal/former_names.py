"""Former import paths: a module that has moved can still be imported under the name that a release gave it.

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
    "raftcluster.aio": "raftcluster.internal.waiting.aio",
    "raftcluster.apis.config.history": "raftcluster.config.history",
    "raftcluster.apis.leaders": "raftcluster.internal.waiting.leaders",
    "raftcluster.apis.quarantine.api": "raftcluster.mail.quarantine.results",
    "raftcluster.auditlog": "raftcluster.events.audit",
    "raftcluster.cluster.auditing": "raftcluster.membership.state.audit_trail",
    "raftcluster.cluster.carried": "raftcluster.membership.joining.join",
    "raftcluster.cluster.certs": "raftcluster.membership.certs",
    "raftcluster.cluster.features": "raftcluster.membership.state.features",
    "raftcluster.cluster.join": "raftcluster.membership.joining.join",
    "raftcluster.cluster.records": "raftcluster.membership.state.records",
    "raftcluster.cluster.verification": "raftcluster.membership.certs",
    "raftcluster.control.client": "raftcluster.assembly.client",
    "raftcluster.control.server": "raftcluster.server.control_server",
    "raftcluster.discovery.candidate": "raftcluster.hosts.discovery.candidate",
    "raftcluster.discovery.domain": "raftcluster.hosts.discovery.dns_records",
    "raftcluster.discovery.inquiry": "raftcluster.hosts.discovery.provider",
    "raftcluster.discovery.keepalived": "raftcluster.hosts.discovery.keepalived",
    "raftcluster.discovery.pacemaker": "raftcluster.hosts.discovery.pacemaker",
    "raftcluster.discovery.site": "raftcluster.hosts.discovery.provider",
    "raftcluster.failpoints": "raftcluster.internal.failpoints",
    "raftcluster.files.api": "raftcluster.mail.files.api",
    "raftcluster.greylist.acts": "raftcluster.mail.greylist.machine.machine",
    "raftcluster.greylist.lists.book": "raftcluster.mail.greylist.lists.index",
    "raftcluster.greylist.lists.index": "raftcluster.mail.greylist.lists.index",
    "raftcluster.greylist.lists.machine": "raftcluster.mail.greylist.lists.machine",
    "raftcluster.greylist.settings": "raftcluster.mail.greylist.machine.settings",
    "raftcluster.heap": "raftcluster.internal.system.malloc",
    "raftcluster.internal.leaders": "raftcluster.internal.waiting.leaders",
    "raftcluster.iteration": "raftcluster.internal.waiting.aio",
    "raftcluster.lease.machine": "raftcluster.leases.machine",
    "raftcluster.limits": "raftcluster.assembly.former_limits",
    "raftcluster.machines.config.change_chain": "raftcluster.config.change_chain",
    "raftcluster.machines.config.history": "raftcluster.config.history",
    "raftcluster.machines.config.machine": "raftcluster.config.machine",
    "raftcluster.machines.config.rules": "raftcluster.config.rules",
    "raftcluster.machines.greylist.lists.index": "raftcluster.mail.greylist.lists.index",
    "raftcluster.machines.greylist.lists.machine": "raftcluster.mail.greylist.lists.machine",
    "raftcluster.machines.greylist.machine": "raftcluster.mail.greylist.machine.machine",
    "raftcluster.machines.greylist.settings": "raftcluster.mail.greylist.machine.settings",
    "raftcluster.machines.leases.machine": "raftcluster.leases.machine",
    "raftcluster.machines.quarantine.api": "raftcluster.mail.quarantine.results",
    "raftcluster.maillog.entry": "raftcluster.mail.maillog.entry",
    "raftcluster.maillog.files": "raftcluster.mail.maillog.files",
    "raftcluster.maillog.gathering": "raftcluster.mail.maillog.merge",
    "raftcluster.push.artefact": "raftcluster.hosts.installation.artefact",
    "raftcluster.push.build": "raftcluster.hosts.installation.artefact",
    "raftcluster.push.unit": "raftcluster.hosts.installation.paths",
    "raftcluster.pushing": "raftcluster.hosts.deployment",
    "raftcluster.quarantine.api": "raftcluster.mail.quarantine.results",
    "raftcluster.records.maillog.entry": "raftcluster.mail.maillog.entry",
    "raftcluster.records.maillog.files": "raftcluster.mail.maillog.files",
    "raftcluster.records.maillog.merge": "raftcluster.mail.maillog.merge",
    "raftcluster.records.report.tables": "raftcluster.mail.report.tables",
    "raftcluster.records.verification.report": "raftcluster.verification.report",
    "raftcluster.server.client": "raftcluster.assembly.client",
    "raftcluster.verify.report": "raftcluster.verification.report",
    "raftcluster.version": "raftcluster.internal.version",
}
"""Maps each former name to the current one.

A former package only needs an entry if it defined names of its own. The entry must come before those of its modules.
"""
FORMER_WITHIN: Final = {
    "raftcluster.config": {
        "raftcluster.config.chain": "raftcluster.config.change_chain",
        "raftcluster.config.past": "raftcluster.config.history",
        "raftcluster.config.reading": "raftcluster.config.machine",
        "raftcluster.config.watch": "raftcluster.internal.waiting.aio",
    },
    "raftcluster.mail.greylist": {
        "raftcluster.mail.greylist.correspondents": "raftcluster.mail.greylist.records.correspondents",
        "raftcluster.mail.greylist.explanation": "raftcluster.mail.greylist.explain.explanation",
        "raftcluster.mail.greylist.record_file": "raftcluster.mail.greylist.records.record_file",
        "raftcluster.mail.greylist.records_api": "raftcluster.mail.greylist.records.api",
        "raftcluster.mail.greylist.remote_lists": "raftcluster.mail.greylist.lists.remote",
        "raftcluster.mail.greylist.remote_records": "raftcluster.mail.greylist.records.remote",
    },
    "raftcluster.mail.quarantine": {
        "raftcluster.mail.quarantine.selection": "raftcluster.mail.quarantine.search.selection",
    },
    "raftcluster.membership": {
        "raftcluster.membership.audit_trail": "raftcluster.membership.state.audit_trail",
        "raftcluster.membership.features": "raftcluster.membership.state.features",
        "raftcluster.membership.join": "raftcluster.membership.joining.join",
        "raftcluster.membership.records": "raftcluster.membership.state.records",
    },
    "raftcluster.node": {
        "raftcluster.node.audit_log": "raftcluster.events.audit",
    },
    "raftcluster.notifications": {
        "raftcluster.notifications.subscription": "raftcluster.internal.waiting.aio",
    },
}
"""The former names that a package registers when it is imported, so that `import raftcluster` need not load it."""
RENAMED: Final = {
    "raftcluster.cluster.auditing.Change": "MembershipChange",
    "raftcluster.cluster.carried.Request": "JoinRequestFile",
    "raftcluster.cluster.records.Facts": "ClusterFacts",
    "raftcluster.cluster.verification.Report": "CertificateReport",
    "raftcluster.config.reading.Entry": "ConfigVersion",
    "raftcluster.config.reading.Report": "ApplyReport",
    "raftcluster.config.watch.AsyncWatch": "AsyncIteration",
    "raftcluster.config.watch.Watch": "Iteration",
    "raftcluster.greylist.acts.Act": "RecordsAct",
    "raftcluster.greylist.lists.machine.Change": "ListChange",
    "raftcluster.maillog.entry.Entry": "MailLogEntry",
    "raftcluster.maillog.files.Page": "LogPage",
    "raftcluster.maillog.gathering.Gathering": "MergedLog",
    "raftcluster.notifications.subscription.AsyncSubscription": "AsyncIteration",
    "raftcluster.notifications.subscription.Subscription": "Iteration",
    "raftcluster.quarantine.api.Standing": "RecipientState",
    "raftcluster.verify.report.Report": "VerificationReport",
}
"""Maps the former path of each renamed class to its name in the current module."""
_EXISTING_PACKAGES: Final = ("raftcluster.server",)
"""Existing packages that are imported to register a name of `FORMER`. Importing one of them loads nothing else."""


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
        return getattr(module, RENAMED.get(f"{self.__name__}.{name}", name))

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
