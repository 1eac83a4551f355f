"""Builds the parts of `Node.status` that describe the replica and the members, as plain values."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from raftcluster.consensus.entry_fields import INDEX
from raftcluster.consensus.replica import Replica
from raftcluster.errors import RaftclusterError
from raftcluster.membership.state.records import Member
from raftcluster.status import MemberRow, ReplicaStatus, Role
from raftcluster.transport.ports import LinkInfo


def node_status(replica: Replica, facts: Mapping[str, Any], failure: RaftclusterError | None) -> ReplicaStatus:
    """Return the state of the node itself. Runs on the tick thread, and never blocks."""
    engine = replica.engine
    journal = replica.journal
    me = replica.me
    voters = journal.voters()
    return {
        "id": me,
        "name": facts["name"],
        "cluster_id": facts["cluster_id"],
        "lab": facts["lab"],
        "role": _role(engine.is_leader, me, voters, is_observer=engine.is_observer(me)),
        "leader": engine.leader,
        "term": engine.term,
        "voters": sorted(voters),
        "last_index": journal.last[INDEX],
        "commit_index": engine.commit_index,
        "applied_index": engine.applied,
        "durable_index": journal.durable_index,
        "checkpoint_index": journal.base_index,
        "log_entries": len(journal),
        "log_bytes": journal.bytes,
        "overlay_keys": replica.applier.overlay.keys,
        "cluster_time_ms": replica.time(),
        "clock_skews": {peer: skew / 1000 for peer, skew in sorted(replica.leadership.skews.items())},
        "storage": replica.health,
        "failure": None if failure is None else str(failure),
    }


def match_indexes(replica: Replica) -> dict[str, int]:
    """Return the index of the last entry that each voter and each linked peer has stored.

    Only the leader knows these indexes, so the result is empty on any other node. Runs on the tick thread.
    """
    engine = replica.engine
    if not engine.is_leader:
        return {}
    indexes = {peer: engine.match_index(peer) for peer in engine.others | replica.guard.linked}
    return {peer: index for peer, index in indexes.items() if index is not None}


def member_row(member: Member, link: LinkInfo | None, own: ReplicaStatus, match: int | None) -> MemberRow:
    """Describe a member as the node with the status `own` sees it.

    `link` is the node's link to the member, if it has one. `match` is the member's value in `match_indexes`.
    """
    is_me = member.node_id == own["id"]
    if is_me:
        trails_by = 0
    elif match is None:
        trails_by = None
    else:
        trails_by = own["last_index"] - match
    return {
        "id": member.node_id,
        "name": member.name,
        "address": f"{member.host}:{member.port}",
        "role": _role(
            member.node_id == own["leader"], member.node_id, own["voters"], is_observer=member.role == "observer"
        ),
        "linked": is_me or link is not None,
        "trails_by": trails_by,
        "generation": member.generation if link is None else link.generation,
        "clock_skew": own["clock_skews"].get(member.node_id),
        "round_trip": None if link is None else link.round_trip,
        "product": member.product,
    }


def _role(is_leader: bool, member: str, voters: Collection[str], *, is_observer: bool) -> Role:
    if is_leader:
        return "leader"
    if member in voters:
        return "voter"
    return "observer" if is_observer else "learner"
