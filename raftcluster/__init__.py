"""Makes several mail servers one cluster, with the same configuration and the same greylist on every MX host.

    raftcluster.init("/var/lib/raftcluster", cluster="mail", node="mx1.example.org", listen=("0.0.0.0", 9777))
    with raftcluster.Node.open("/var/lib/raftcluster", product="mail-gateway/4.2") as node:
        verdict = node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")

`Node` is the library; `Service` is a node with its policy server and control socket. Importing this package starts nothing,
and loads the engine, the storage and TLS only when a name is used that needs them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from raftcluster import former_names
from raftcluster.errors import (
    AddressInUse,
    BackupDamaged,
    BackupForeign,
    ChecksFailed,
    Damaged,
    DataVersion,
    Excluded,
    LinkRefused,
    MissingPrivilege,
    MixedRealms,
    NotRunning,
    OtherCluster,
    OutcomeUnknown,
    PushFailed,
    RaftclusterError,
    Refusal,
    Rejected,
    Removed,
    StorageFailed,
    StorageFull,
    StorageRefusal,
    Unavailable,
)
from raftcluster.host import Consistency, Host
from raftcluster.machine import ReadTables, StateMachine, Tables
from raftcluster.migration import Migration
from raftcluster.status import ClusterOverview, NodeStatus
from raftcluster.version import VERSION

if TYPE_CHECKING:
    from raftcluster.apis.config.api import Config
    from raftcluster.apis.leases.api import Leases
    from raftcluster.apis.leases.holder import Lease
    from raftcluster.apis.notifications.api import Notifications
    from raftcluster.apis.quarantine.api import Quarantine
    from raftcluster.apis.quarantine.delivery import SmtpDelivery
    from raftcluster.consensus.pysyncobj_adapter import ENGINE_VERSION
    from raftcluster.greylist.api import Greylist
    from raftcluster.greylist.predecessors.move import move_in
    from raftcluster.greylist.verdict import Verdict
    from raftcluster.hosts.deployment import (
        Artefact,
        Pushed,
        Way,
        artefact,
        install,
        installed_artefact,
        setup,
        uninstall,
        upgrade,
    )
    from raftcluster.hosts.discovery.candidate import Candidate, Survey
    from raftcluster.hosts.discovery.host_checks import Checked
    from raftcluster.hosts.preflight.checks import Report
    from raftcluster.hosts.remote.hostkeys import HostKey
    from raftcluster.hosts.remote.ssh import Login
    from raftcluster.hosts.search import Wanted, browse, discover, examine, known_hosts
    from raftcluster.lifecycle import backup
    from raftcluster.lifecycle.backup.restore import restore
    from raftcluster.lifecycle.bootstrap import (
        import_bundle,
        init,
        join,
        request_certificate,
        verify_certificates,
        write_bundle,
    )
    from raftcluster.lifecycle.destruction import bury
    from raftcluster.lifecycle.rejoin import rejoin
    from raftcluster.lifecycle.scrub import scrub, verify_config
    from raftcluster.machines.leases.machine import LeaseHeld, LeaseLost
    from raftcluster.machines.notifications.machine import Notification
    from raftcluster.machines.quarantine.envelope import Envelope
    from raftcluster.membership.address_change import readdress
    from raftcluster.native import EXTENSION_STATE
    from raftcluster.node.alarms.health import NodeHealth
    from raftcluster.node.mail_logs import read_logs
    from raftcluster.node.node import Node
    from raftcluster.records.events.log import read_events
    from raftcluster.records.maillog.postgrey import postgrey_lines
    from raftcluster.records.report.figures import greylist_report
    from raftcluster.records.report.page import report_html
    from raftcluster.records.report.postgreyreport import postgreyreport_lines
    from raftcluster.records.report.rows import GreylistReport
    from raftcluster.records.report.tables import report_tables
    from raftcluster.request_ids import once
    from raftcluster.server.call_server import WorkerServer
    from raftcluster.server.service import Service
    from raftcluster.server.web.monitoring_files import alert_rules, dashboard
    from raftcluster.server.worker import Worker
    from raftcluster.transport.interpreter import set_interpreter

__all__ = [
    "ENGINE_VERSION",
    "EXTENSION_STATE",
    "AddressInUse",
    "Artefact",
    "BackupDamaged",
    "BackupForeign",
    "Candidate",
    "Checked",
    "ChecksFailed",
    "ClusterOverview",
    "Config",
    "Consistency",
    "Damaged",
    "DataVersion",
    "Envelope",
    "Excluded",
    "Greylist",
    "GreylistReport",
    "Host",
    "HostKey",
    "Lease",
    "LeaseHeld",
    "LeaseLost",
    "Leases",
    "LinkRefused",
    "Login",
    "Migration",
    "MissingPrivilege",
    "MixedRealms",
    "Node",
    "NodeHealth",
    "NodeStatus",
    "NotRunning",
    "Notification",
    "Notifications",
    "OtherCluster",
    "OutcomeUnknown",
    "PushFailed",
    "Pushed",
    "Quarantine",
    "RaftclusterError",
    "ReadTables",
    "Refusal",
    "Rejected",
    "Removed",
    "Report",
    "Service",
    "SmtpDelivery",
    "StateMachine",
    "StorageFailed",
    "StorageFull",
    "StorageRefusal",
    "Survey",
    "Tables",
    "Unavailable",
    "Verdict",
    "Wanted",
    "Way",
    "Worker",
    "WorkerServer",
    "alert_rules",
    "artefact",
    "backup",
    "browse",
    "bury",
    "dashboard",
    "discover",
    "examine",
    "greylist_report",
    "import_bundle",
    "init",
    "install",
    "installed_artefact",
    "join",
    "known_hosts",
    "move_in",
    "once",
    "postgrey_lines",
    "postgreyreport_lines",
    "read_events",
    "read_logs",
    "readdress",
    "rejoin",
    "report_html",
    "report_tables",
    "request_certificate",
    "restore",
    "scrub",
    "set_interpreter",
    "setup",
    "uninstall",
    "upgrade",
    "verify_certificates",
    "verify_config",
    "write_bundle",
]

__version__: Final = VERSION

former_names.register()


_HOMES: Final = {
    "raftcluster.consensus.pysyncobj_adapter": "ENGINE_VERSION",
    "raftcluster.native": "EXTENSION_STATE",
    "raftcluster.hosts.deployment": "Artefact Pushed Way artefact install installed_artefact setup uninstall upgrade",
    "raftcluster.hosts.discovery.candidate": "Candidate Survey",
    "raftcluster.hosts.discovery.host_checks": "Checked",
    "raftcluster.hosts.preflight.checks": "Report",
    "raftcluster.hosts.remote.hostkeys": "HostKey",
    "raftcluster.hosts.remote.ssh": "Login",
    "raftcluster.hosts.search": "Wanted browse discover examine known_hosts",
    "raftcluster.lifecycle.backup.restore": "restore",
    "raftcluster.lifecycle.bootstrap": "import_bundle init join request_certificate verify_certificates write_bundle",
    "raftcluster.lifecycle.destruction": "bury",
    "raftcluster.lifecycle.rejoin": "rejoin",
    "raftcluster.lifecycle.scrub": "scrub verify_config",
    "raftcluster.apis.config.api": "Config",
    "raftcluster.greylist.api": "Greylist",
    "raftcluster.greylist.predecessors.move": "move_in",
    "raftcluster.greylist.verdict": "Verdict",
    "raftcluster.apis.leases.api": "Leases",
    "raftcluster.apis.leases.holder": "Lease",
    "raftcluster.machines.leases.machine": "LeaseHeld LeaseLost",
    "raftcluster.apis.notifications.api": "Notifications",
    "raftcluster.machines.notifications.machine": "Notification",
    "raftcluster.apis.quarantine.api": "Quarantine",
    "raftcluster.apis.quarantine.delivery": "SmtpDelivery",
    "raftcluster.machines.quarantine.envelope": "Envelope",
    "raftcluster.membership.address_change": "readdress",
    "raftcluster.node.mail_logs": "read_logs",
    "raftcluster.node.alarms.health": "NodeHealth",
    "raftcluster.node.node": "Node",
    "raftcluster.records.events.log": "read_events",
    "raftcluster.records.maillog.postgrey": "postgrey_lines",
    "raftcluster.records.report.figures": "greylist_report",
    "raftcluster.records.report.page": "report_html",
    "raftcluster.records.report.postgreyreport": "postgreyreport_lines",
    "raftcluster.records.report.rows": "GreylistReport",
    "raftcluster.records.report.tables": "report_tables",
    "raftcluster.request_ids": "once",
    "raftcluster.server.service": "Service",
    "raftcluster.server.web.monitoring_files": "alert_rules dashboard",
    "raftcluster.server.worker": "Worker",
    "raftcluster.server.call_server": "WorkerServer",
    "raftcluster.transport.interpreter": "set_interpreter",
}
"""Module -> the names above that it defines. They are imported when they are first used."""


def __getattr__(name: str) -> Any:
    for module, names in _HOMES.items():
        if name in names.split():
            found = globals()[name] = getattr(former_names.load(module), name)
            return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
