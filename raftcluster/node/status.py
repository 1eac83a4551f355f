"""Assembles the result of `Node.status` from the node's components, as plain values."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, cast

from raftcluster.config.api import Config
from raftcluster.consensus.entry_fields import INDEX
from raftcluster.consensus.replica import Replica
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.version import VERSION
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.membership.joining.node_record import has_mail
from raftcluster.membership.reporting.two_hosts import two_hosts_note
from raftcluster.membership.state.records import Member
from raftcluster.node.alarms.fitness import may_stop
from raftcluster.node.alarms.monitor import AlarmMonitor
from raftcluster.node.arbiter import arbiters
from raftcluster.node.extensions import Extensions
from raftcluster.node.leader_view import match_indexes
from raftcluster.node.membership import NodeMembership
from raftcluster.node.own_vote import OwnVote
from raftcluster.node.replication import Replication
from raftcluster.status import MemberRow, NodeStatus, OptionalStatus, ReplicaStatus, Role
from raftcluster.transport.handshake import VERSION_FIELD
from raftcluster.transport.ports import LinkInfo

_VERSION_LENGTH: Final = 64  # A peer must not be able to inflate the status.


class StatusReader:
    """Collects a node's status from its components. This implements `Node.status`."""

    def __init__(
        self,
        metadata: dict[str, Any],
        replication: Replication,
        machines: MachineSet,
        config: Config,
        membership: NodeMembership,
        monitor: AlarmMonitor,
        extensions: Extensions,
        own_vote: OwnVote,
    ) -> None:
        self._metadata = metadata
        self._replication = replication
        self._machines = machines
        self._config = config
        self._membership = membership
        self._monitor = monitor
        self._extensions = extensions
        self._own_vote = own_vote
        self._runtime = replication.runtime
        self._mesh = replication.mesh
        self.of_service: Callable[[], OptionalStatus] = OptionalStatus
        """Returns the keys of the service that runs the node, which sets this attribute. Never blocks."""

    def read(self) -> NodeStatus:
        """Return the node's current status. See `Node.status` for the errors."""
        try:
            return self._assemble()
        except Unavailable as error:
            if holdup := self._machines.watch.holdup(self._runtime.name):
                raise holdup from error
            raise

    def _assemble(self) -> NodeStatus:
        # All tables are read in one call, because waking the tick thread costs more than these reads.
        own, matched, config_revision, config_applied, members, preferred = self._runtime.call(
            lambda replica: (
                node_status(replica, self._metadata, self._runtime.failure),
                match_indexes(replica),
                self._config.revision(),
                self._config.reports(),
                self._membership.members.list(),
                self._membership.members.preferred(),
            )
        )
        names = {each.node_id: each.name for each in members}
        links = self._mesh.links()
        warnings = self._extensions.warnings()
        if names.get(self._runtime.id, self._runtime.name) != self._runtime.name:
            warnings.append(f"this node was renamed to {names[self._runtime.id]}: restart it")
        arbiter_ids = arbiters(self._mesh, self._metadata)
        voters = sum(each.role == "voter" for each in members)
        for member in members:
            if member.name in preferred and (member.node_id in arbiter_ids or member.role == "observer"):
                warnings.append(f"{member.name} is preferred, but arbiters and observers cannot lead; choose another")
        rows = [member_row(each, links.get(each.node_id), own, matched.get(each.node_id)) for each in members]
        status: NodeStatus = {
            **own,
            "config_revision": config_revision,
            "config_applied": config_applied,
            "warnings": warnings,
            "cluster": self._metadata["cluster"],
            "mail": has_mail(self._metadata),
            "two_hosts": two_hosts_note(has_mail=has_mail(self._metadata)) if voters == 2 else "",
            "schemas": dict(self._replication.migrator.schemas),
            "copies": self._replication.copies(),
            "arbiters": sorted(names.get(each, each) for each in arbiter_ids),
            "preferred": preferred,
            **self._monitor.status(),
            **self._membership.status(),
            **self.of_service(),
            "members": rows,
            "may_stop": False,
            "next_step": None,
        }
        status["may_stop"] = may_stop(status, gives_up_vote=self._own_vote.is_given_up_at_stop)
        status["next_step"] = self._monitor.next_step(status)
        added = {key: value for key, value in self._extensions.status().items() if key not in status}
        return cast(NodeStatus, {**status, **added})


def node_status(replica: Replica, metadata: Mapping[str, Any], failure: RaftclusterError | None) -> ReplicaStatus:
    """Return the state of the node itself. Runs on the tick thread, and never blocks."""
    engine = replica.engine
    journal = replica.journal
    me = replica.me
    voters = journal.voters()
    return {
        "id": me,
        "name": metadata["name"],
        "cluster_id": metadata["cluster_id"],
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


def member_row(member: Member, link: LinkInfo | None, own: ReplicaStatus, match: int | None) -> MemberRow:
    """Return a member's row in the status, from the point of view of the local node, whose status is `own`.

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
        "version": VERSION if is_me else _peer_version(link),
    }


def _peer_version(link: LinkInfo | None) -> str | None:
    version = None if link is None else link.hello.get(VERSION_FIELD)
    return version[:_VERSION_LENGTH] if isinstance(version, str) else None


def _role(is_leader: bool, member: str, voters: Collection[str], *, is_observer: bool) -> Role:
    if is_leader:
        return "leader"
    if member in voters:
        return "voter"
    return "observer" if is_observer else "learner"
