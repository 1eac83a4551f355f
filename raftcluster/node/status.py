"""The contents of `Node.status`, as plain values."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from raftcluster.consensus.replica import Replica
from raftcluster.errors import RaftclusterError
from raftcluster.membership.records import Member
from raftcluster.status import MemberRow, ReplicaStatus, Role
from raftcluster.transport.ports import LinkInfo


def node_status(replica: Replica, facts: Mapping[str, Any], failure: RaftclusterError | None) -> ReplicaStatus:
    """The state of the node itself. Thread: tick thread; never waits."""
    engine, journal, me = replica.engine, replica.journal, replica.me
    voters = journal.voters()
    return {
        "id": me,
        "name": facts["name"],
        "cluster_id": facts["cluster_id"],
        "lab": facts["lab"],
        "role": _role(engine.is_leader, me, voters),
        "leader": engine.leader,
        "term": engine.term,
        "voters": sorted(voters),
        "last_index": journal.last[1],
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
    """The last entry of each peer, which only the leader knows. Thread: tick thread; never waits."""
    engine = replica.engine
    return {
        peer: index for peer in engine.others if engine.is_leader and (index := engine.match_index(peer)) is not None
    }


def member_row(member: Member, link: LinkInfo | None, own: ReplicaStatus, match: int | None) -> MemberRow:
    """A member as seen by the node with the status `own`."""
    here = member.node_id == own["id"]
    return {
        "id": member.node_id,
        "name": member.name,
        "address": f"{member.host}:{member.port}",
        "role": _role(member.node_id == own["leader"], member.node_id, own["voters"]),
        "linked": here or link is not None,
        "trails_by": 0 if here else None if match is None else own["last_index"] - match,
        "generation": member.generation if link is None else link.generation,
        "clock_skew": own["clock_skews"].get(member.node_id),
        "round_trip": None if link is None else link.round_trip,
        "product": member.product,
    }


def _role(is_leader: bool, member: str, voters: Collection[str]) -> Role:
    return "leader" if is_leader else "voter" if member in voters else "learner"
