"""Builds a feature's API on a host without Raft, as a node or an extension does on a real one."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields
from pathlib import Path
from typing import Any

from raftcluster.config.api import Config
from raftcluster.config.backend import ConfigBackend
from raftcluster.config.local_keys import LocalConfig, LocalRows, LocalValues
from raftcluster.config.uploads import Peers
from raftcluster.consensus.ports import Observer
from raftcluster.internal.host import Host, Outage
from raftcluster.internal.machines.feature_gate import OPEN, FeatureGate
from raftcluster.internal.waiting.wait_queues import WaitQueues
from raftcluster.leases.api import Leases, LeasesBackend
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.backend import GreylistBackend
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.dns.resolver import CachingResolver
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.maillog.api import MailLog, MailLogBackend
from raftcluster.mail.quarantine.alone import AloneReleases
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.backend import QuarantineBackend
from raftcluster.notifications.api import Notifications, Subscriptions
from raftcluster.server.control_server import ControlServer
from raftcluster.storage.local import LocalDatabase, LocalStore
from tests.support.parts import backend_of

NO_PEERS = Peers(distance=lambda: 0.0, wait=lambda deadline: None, has_pieces=lambda: False)


class HealthyTickHost:
    """Makes a `TickHost` of a `Host`: one that has its data, a quorum, no peers to wait for, and no tick thread.

    Keyword arguments replace its methods.
    """

    def __init__(self, host: Host, **methods: Callable[..., Any]) -> None:
        assert all(hasattr(HealthyTickHost, name) for name in methods)
        vars(self).update(methods, _host=host)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._host, name)

    def is_tick_thread(self) -> bool:
        return False

    def call_soon(self, work: Callable[[], None]) -> None:
        work()

    def call_after_turn(self, work: Callable[[], None]) -> None:
        work()

    def outage(self) -> Outage | None:
        return None

    def has_data(self) -> bool:
        return True

    def is_up_to_date(self) -> bool:
        return True

    def has_cluster_time(self) -> bool:
        return True

    def wait_for_peers(self, deadline: float) -> None:
        pass

    def wait_for_lines(self, deadline: float) -> None:
        pass


class CallbackLog:
    """A `VerdictLog` that passes each mail, with its verdict and source, to `on_decided`."""

    def __init__(self, on_decided: Callable[[Mail, Verdict, str], object]) -> None:
        self.on_decided = on_decided

    def decided(self, mail: Mail, verdict: Verdict, source: str, spf: str) -> None:
        self.on_decided(mail, verdict, source)

    def decided_many(self, mails: Sequence[Mail], verdicts: Sequence[Verdict], source: str, spf: Sequence[str]) -> None:
        for mail, verdict in zip(mails, verdicts, strict=True):
            self.on_decided(mail, verdict, source)


def make_greylist(
    host: Host,
    local: Any = None,
    *,
    on_decided: Callable[[Mail, Verdict, str], object] = lambda *_: None,
    nameservers: Nameservers | None = None,
    gate: FeatureGate = OPEN,
    **methods: Callable[..., Any],
) -> Greylist:
    """Return a greylist without threads. `methods` are those of `HealthyTickHost`."""
    return Greylist(
        GreylistBackend(HealthyTickHost(host, **methods), local, gate, nameservers, CallbackLog(on_decided))
    )


def log_verdicts_to(greylist: Greylist, on_decided: Callable[[Mail, Verdict, str], object]) -> None:
    """Replace the mail log of a greylist with a callback."""
    backend_of(greylist)._log = CallbackLog(on_decided)


def make_lists(host: Host) -> GreylistLists:
    return make_greylist(host).lists


def make_resolver(nameservers: Nameservers) -> CachingResolver:
    """Return a resolver whose name servers are never probed."""
    return CachingResolver(nameservers, on_failure=lambda: None)


def make_observer(**callbacks: Callable[..., None]) -> Observer:
    """Return the observer of a replica, which ignores all events that have no callback here."""
    return Observer(**{each.name: lambda *_: None for each in fields(Observer)} | callbacks)


def make_control_server(node: Any, path: str | Path) -> ControlServer:
    """Return a control socket without a service, which adds nothing to the status."""
    return ControlServer(node, path)


def make_config(host: Host, local: LocalRows, peers: Peers = NO_PEERS) -> Config:
    return Config(ConfigBackend(host, local, None, peers, has_mail=True))


def make_local_config(rows: LocalRows) -> LocalConfig:
    return LocalConfig(LocalValues(rows))


def make_local_store(path: Path) -> LocalStore:
    return LocalStore(LocalDatabase(path))


def make_leases(host: Host) -> Leases:
    return Leases(LeasesBackend(host, WaitQueues()))


def make_notifications(host: Host) -> Notifications:
    return Notifications(host, Subscriptions())


def make_maillog(folder: Path, local: LocalConfig, metadata: Mapping[str, Any]) -> MailLog:
    return MailLog(MailLogBackend(folder, backend_of(local), metadata, is_date_certain=lambda: True))


def make_quarantine(host: Host, alone: AloneReleases | None = None) -> Quarantine:
    return Quarantine(QuarantineBackend(host, alone))
