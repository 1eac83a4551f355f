"""What a node of a cluster with mail runs: its state machines, features, calls and kinds of events."""

from raftcluster.assembly.operations import load_mail
from raftcluster.config.machine import FEATURES as CONFIG_FEATURES
from raftcluster.events.catalogue import CATALOGUE
from raftcluster.internal.machines.feature_gate import CORE_FEATURES
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.machine import StateMachine
from raftcluster.mail.greylist.machine.features import FEATURES as GREYLIST_FEATURES
from raftcluster.mail.quarantine.features import FEATURES as QUARANTINE_FEATURES
from raftcluster.node.node import CORE_TRAILS
from raftcluster.notifications.machine import FEATURES as NOTIFICATIONS_FEATURES
from raftcluster.server.core_calls import CORE_TABLES

FEATURE_TABLES = (CONFIG_FEATURES, GREYLIST_FEATURES, NOTIFICATIONS_FEATURES, QUARANTINE_FEATURES, CORE_FEATURES)
ADDITIONS = {
    feature: [addition for each in FEATURE_TABLES for addition in each.additions.get(feature, ())]
    for table in FEATURE_TABLES
    for feature in table.additions
}
FEATURE_OF = {addition: feature for table in FEATURE_TABLES for addition, feature in table.feature_of.items()}
FEATURES = tuple(ADDITIONS)
AUDIT_TRAILS = [*CORE_TRAILS, *(trail for extension in load_mail() for trail in extension.audit_trails)]
EVENT_KINDS = CATALOGUE | {kind.name: kind for extension in load_mail() for kind in extension.event_kinds}
CALLS = {call.name: call for table in (*CORE_TABLES, *(extension.calls for extension in load_mail())) for call in table}
_MACHINE_CLASSES = [type(machine) for machine in MachineSet((), load_mail()).running()]


def all_machines(*others: StateMachine) -> list[StateMachine]:
    """Return new state machines of the core and of mail, followed by `others`."""
    return [*(kind() for kind in _MACHINE_CLASSES), *others]
