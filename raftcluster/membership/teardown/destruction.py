"""Destruction of the cluster: the replicated commands, and each node's decisions.

    sign      each voter signs the tombstone; no node proceeds until a majority has signed
    record    each node durably writes the tombstone and the event to its archive, and reports that
    wipe      each node stops and removes its data once all have reported, or after a timeout; absent nodes find the
              tombstone later

The leader goes last, so that the other nodes' reports are committed and reach them. No unrelated command is applied
after `destroy`, so the tombstone's statement is the same on every node. The commands only store the signatures; each
node verifies them before it acts.

`dismantle` is `destroy` for members that keep their data. It also ends all changes to the other state machines (see
`consensus.applier`), and instead of removing its data, each node becomes a cluster of one (see `lifecycle.leaving`).
Before it records, each node claims its share of the data that only one host may keep (see `division`). That takes as
long as the data demands, so the node repeats `dismantle` as a sign of life, and the timeouts count from the last one.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from raftcluster.codec import Value, pack
from raftcluster.internal.machines.feature_gate import DISMANTLED
from raftcluster.membership.reconciliation.actions import (
    Action,
    Alarm,
    NodeState,
    Propose,
    RecordDestruction,
    SignTombstone,
    Wipe,
)
from raftcluster.membership.state.records import Destruction, rejected
from raftcluster.membership.state.tables import FACTS, QUEUE_KEEPER, ClusterView, Commands, WritableClusterTables

FAREWELL_TIMEOUT: Final = 5.0
"""Seconds that a node waits for the reports of members without a link before it wipes itself.

A leader that still has links waits this much longer, so that its peers can see all reports.
"""
DESTROY_TIMEOUT: Final = 30.0
"""Seconds after learning of the destruction at which a node stops waiting for the other members.

If it has archived the tombstone, it wipes itself. If a majority has not signed yet, it raises an alarm instead.
"""
ALLOWED_VERBS: Final = ("destroy", "signed", "recorded")
"""The commands that can still change the tables while the cluster is being destroyed."""
SIGNATURE_BYTES: Final = 1_024


def unsigned_remedy(command: str = "raftcluster destroy --this-host") -> str:
    """Return the remedy for a destruction whose tombstone too few members can sign. `command` deletes one node."""
    return (
        "start the members that are down; if they are gone for good, stop the node on each remaining host, "
        f"and run {command} --keep-data there, or the same without --keep-data to delete the data"
    )


def decide(view: ClusterView, decided: Destruction, local: NodeState) -> list[Action]:
    """Return this node's next actions, in order, in a cluster that is being destroyed."""
    live = view.live()
    if local.node_id not in live:
        # A node that is not a member neither signs nor reports, since its commands would be rejected.
        if local.recorded:
            return [Wipe()]
        if local.endorsed:
            return [RecordDestruction(decided)]
        return []

    actions: list[Action] = []
    if not local.signed and local.node_id in view.chain_voters():
        actions.append(SignTombstone())
    if not local.endorsed:
        if local.destroying_s >= DESTROY_TIMEOUT:
            text = (
                "the destruction of the cluster cannot finish until a majority of the voters has signed the tombstone"
            )
            actions.append(Alarm("destroy-waits", f"{text}: {unsigned_remedy()}"))
        return actions
    if not local.recorded:
        actions.append(RecordDestruction(decided))
        return actions

    missing = set(live) - set(decided.recorded) - {local.node_id}
    has_reported = local.node_id in decided.recorded
    if _may_wipe(local, missing, has_reported):
        return [Wipe()]
    if not has_reported:
        actions.append(Propose(["recorded", local.node_id]))
    return actions


def _may_wipe(local: NodeState, missing: set[str], has_reported: bool) -> bool:
    """Return True if this node has waited long enough to wipe itself. `missing` are the peers yet to report."""
    if local.destroying_s >= DESTROY_TIMEOUT:
        return True
    if not has_reported:
        # While this node leads or has a link, its report could still be committed.
        if local.leader or local.links:
            return False
        return bool(missing) and local.destroying_s >= FAREWELL_TIMEOUT
    if missing & set(local.links):
        # A member that is linked can still report, and may need this node for a quorum.
        return False
    longest_wait = 0.0
    if missing:
        longest_wait += FAREWELL_TIMEOUT
    if local.leader and local.links:
        # The leader goes last, so that the others learn that all have reported.
        longest_wait += FAREWELL_TIMEOUT
    return local.destroying_s >= longest_wait


def _destroy(
    tables: WritableClusterTables,
    time: int,
    event_id: str,
    name: str,
    every_node: bool,
    reason: str,
    keep_software: bool,
) -> Value:
    """Commit to destroying the cluster, and return the event id. A duplicate command returns the original id.

    The operator confirms by giving the cluster's `name`, and by setting `every_node` if there are several members.
    """
    info = tables.info()
    if info is None or info.name != name:
        raise rejected("not-confirmed", f"to destroy this cluster, confirm with its name, not {name!a}", subject=name)
    decided = tables.destruction()
    if decided is not None:
        return decided.event_id
    live = tables.live_members()
    if len(live) > 1 and not every_node:
        raise rejected(
            "has-members",
            f"the cluster has {len(live)} members and each would be destroyed",
            subject=name,
            remedy="say so, or remove the others first",
        )
    decided = Destruction(event_id, reason, at=time, recorded=[], signatures={}, keep_software=keep_software)
    tables.put(FACTS, b"destroyed", decided.pack())
    return event_id


def _dismantle(
    tables: WritableClusterTables, time: int, event_id: str, name: str, every_node: bool, reason: str
) -> Value:
    """Like `_destroy`, but the members keep their data and their software."""
    if tables.destruction() is None:
        tables.put(FACTS, DISMANTLED, pack(True))
    return _destroy(tables, time, event_id, name, every_node, reason, keep_software=True)


def _signed(tables: WritableClusterTables, time: int, node_id: str, public: bytes, signature: bytes) -> Value:
    """Store a member's signature of the tombstone."""
    decided = _decided(tables, node_id)
    if not 1 <= len(public) <= SIGNATURE_BYTES or not 1 <= len(signature) <= SIGNATURE_BYTES:
        raise rejected("malformed", "malformed signature", subject=node_id)
    signatures = dict(sorted({**decided.signatures, node_id: [public, signature]}.items()))
    tables.put(FACTS, b"destroyed", replace(decided, signatures=signatures).pack())
    return None


def _recorded(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Store a node's report that it has durably archived the tombstone and the destruction event."""
    decided = _decided(tables, node_id)
    if node_id not in decided.recorded:
        tables.put(FACTS, b"destroyed", replace(decided, recorded=sorted([*decided.recorded, node_id])).pack())
    return None


def _keep_queues(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Store a member's claim on the items of all queues. The first claim wins."""
    _decided(tables, node_id)
    if not tables.queue_keeper():
        tables.put(FACTS, QUEUE_KEEPER, pack(node_id))
    return None


def _decided(tables: WritableClusterTables, node_id: str) -> Destruction:
    """Return the decision to destroy the cluster. Raises `Rejected` if there is none or the node is not a member."""
    decided = tables.destruction()
    if decided is None:
        raise rejected("out-of-order", "the cluster is not being destroyed", subject=node_id)
    tables.check_member(node_id)
    return decided


COMMANDS: Commands = {
    "destroy": (_destroy, (str, str, bool, str, bool)),
    "dismantle": (_dismantle, (str, str, bool, str)),
    "keep-queues": (_keep_queues, (str,)),
    "signed": (_signed, (str, bytes, bytes)),
    "recorded": (_recorded, (str,)),
}
