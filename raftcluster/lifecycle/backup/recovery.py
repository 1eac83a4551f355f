"""Recovery from a lost quorum: a survivor becomes a new single-node cluster.

The new cluster has its own id and certificates, because the members that are given up may still be running. One that
comes back is refused, and learns why from a statement that this node signs with its former key (see
`membership.trust.recovery_statement`).

A recovery has these steps:

1. The decision is written to recover.json. No node starts from the directory while that file exists.
2. The certificates of the new generation are created, and the statement is signed with the former key.
3. `StoppedNode` converts the tables and the log.
4. node.json is rewritten for the new cluster, and the former keys are deleted.
5. recover.json is removed.

Every step is idempotent, so calling `recover` again completes an interrupted recovery.

A node that leaves its cluster with its data takes the same steps (`continue_alone`). It signs no statement and gives up
no member, because its cluster does not replace the former one. Such a node may have no state at all.

Applications never pass the `load_mail` parameter, because `raftcluster.assembly.operations` injects it.
"""

import json
import os
import time
import uuid
from collections.abc import Collection, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from raftcluster.config.machine import read_revision
from raftcluster.errors import FrameError, RaftclusterError
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.extension import Extension
from raftcluster.internal import failpoints
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.directory_owner import as_owner, as_reader
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle.app import expands_app
from raftcluster.lifecycle.backup.offline import StoppedNode
from raftcluster.lifecycle.examination import Part, examine
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.lifecycle.program import Application, GivenExtensions, LoadMail
from raftcluster.lifecycle.stopped_host import refuse_damaged, step_instead_of_start
from raftcluster.machine import StateMachine
from raftcluster.membership.changes.data_loss import DataLoss, changes_only_on, check_nothing_lost, files_only_elsewhere
from raftcluster.membership.joining.creation import first_generation
from raftcluster.membership.joining.join_protocol import request_greeting
from raftcluster.membership.joining.node_record import JOINED_WITH, LEFT, SUCCEEDS, TWO_HOSTS, WAITED_FOR, has_mail
from raftcluster.membership.reconciliation.reconciler import GENESIS
from raftcluster.membership.reporting.advice import MemberStanding
from raftcluster.membership.state.audit_trail import attributed
from raftcluster.membership.state.records import SCHEMA, ClusterFacts, Member, rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown.cleanup import LeaveMarker
from raftcluster.membership.teardown.division import Divisible, is_removed, unheard_members
from raftcluster.membership.trust.keystore import Keystore, StoredTrust
from raftcluster.membership.trust.manifests import is_endorsed, majority
from raftcluster.membership.trust.recovery_statement import (
    FORMER_KEYS,
    GIVEN_UP,
    RECOVERED_MEMBERS,
    STATEMENT,
    RecoveryStatement,
    standing_of,
)
from raftcluster.migration import Migration
from raftcluster.storage.directory import REMOVED, DataDirectory, damaged, read_object
from raftcluster.storage.host_state import RECOVER, check_finished
from raftcluster.transport.certificates import certificate_hash, key_matches

log = get_logger("raftcluster.backup")

_DECISION: Final[dict[str, type]] = {
    "cluster_id": str,
    "former": list,
    "generation": int,
    "revision": int,
    "removed": list,
    "observers": list,
    GIVEN_UP: dict,
    FORMER_KEYS: dict,
    "decided_at": int,
    "why": list,
    LEFT: str,
}
"""The fields of recover.json, with their types. "why" is [author, reason].

`LEFT` is the id of the event with which the node leaves its cluster, or "" in a recovery. A file that an older version
has written may lack "why", "observers", `LEFT`, `GIVEN_UP` and `FORMER_KEYS`.
"""

_Answers = dict[str, DataLoss | None]
"""The other members that responded, by id.

Each value describes the changes that the member has and this node lacks, or is None if no such changes are known.
"""


@dataclass(frozen=True, slots=True)
class Survivor:
    """A member of the former cluster, as this node knows it."""

    name: str
    """The member's name."""
    node_id: str
    """The member's id."""
    host: str
    """The host of the member's advertised address."""
    port: int
    """The port of the member's advertised address."""
    role: str
    """The member's role in the former cluster, which is `voter`, `learner` or `observer`."""
    here: bool
    """Whether the member is this node. All others have to join the new cluster."""
    answers: bool
    """Whether a node of the former cluster answers at the member's address. Always false for this node."""


@dataclass(frozen=True, slots=True)
class Preview:
    """The result of `backup.preview`: the state from which a recovery on this node would start.

    Compare the previews of all survivors. The one with the highest `last_term`, and then the highest `last_index`, has
    the most recent state. Entries after its `last_index` are lost.
    """

    cluster: str
    """The name of the cluster, which must be passed to `backup.recover` as `confirm`."""
    cluster_id: str
    """The id of the cluster that would be given up."""
    node: str
    """The name of this node."""
    node_id: str
    """The id of this node."""
    term: int
    """The highest term that this node has seen."""
    last_term: int
    """The term of the last entry in this node's log."""
    last_index: int
    """The index of the last entry in this node's log."""
    commit_index: int
    """The index up to which this node knows that the entries are committed."""
    applied_index: int
    """The index up to which the tables on disk are current. Later entries are applied from the log."""
    uncertain: int
    """The number of entries after `commit_index`. They are kept, whether or not a majority had them."""
    voter: bool
    """Whether this node is a voter. If it is a learner or an observer, its state may be behind."""
    voters: list[str]
    """The names of the former cluster's voters."""
    quorum: int
    """The number of voters that the former cluster needs for a quorum.

    If that many can be started, start them instead of recovering.
    """
    members: list[Survivor]
    """The members of the former cluster, including this node, sorted by name."""
    generation: int
    """The certificate generation that would be given up."""
    config_revision: int
    """The revision of the configuration that the new cluster would have."""
    unfinished: bool
    """Whether a recovery was started here and must be completed by calling `backup.recover` again."""
    possible_loss: str = ""
    """A description of data that this node is known to lack, such as a member's later changes or held mail, or ""."""


@dataclass(frozen=True, slots=True)
class Recovered:
    """The result of `backup.recover`, which describes the new cluster."""

    cluster: str
    """The name of the new cluster, which is the same as that of the former one."""
    cluster_id: str
    """The id of the new cluster."""
    former_id: str
    """The id of the former cluster."""
    node: str
    """The name of the cluster's only node."""
    node_id: str
    """The id of the cluster's only node, which is unchanged by the recovery."""
    generation: int
    """The new cluster's first certificate generation."""
    index: int
    """The index at which the new cluster's log begins."""
    removed: list[str]
    """The names of the members that have to join again."""
    possible_loss: str = ""
    """What this node was known to lack, as in `Preview`."""
    observers: list[str] = field(default_factory=list)
    """The names among `removed` that were observers. Invite them as observers, or they will vote."""


@as_reader(locks=True)
@expands_app
def preview(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    *,
    app: str | None = None,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] | None = None,
) -> Preview:
    """Show what `backup.recover` would keep of the stopped node in `path`, without changing anything.

    The call also connects to the other members, to see which of them still answer and whether they have later changes.

    Args:
        path: The data directory of a surviving node.
        app: The application as "MODULE:NAME", as for `Node.open`.
        machines, extensions: The values that the application passes to `Node.open`.
        features: The features that the application supports. If None, only the library's own features are checked.

    Returns:
        How recent this node's state is, and what it knows about the other members.

    Raises:
        Rejected: The directory contains no cluster state (code `nothing-to-recover`).
        StorageRefusal: The directory is in use by a node, or is not a data directory.
        StorageFailed: The tables are missing or damaged. Losses from a damaged log are reported in `possible_loss`.
        DataVersion: The application lacks a state machine or a feature that the data needs.
    """
    with DataDirectory.open(path) as directory:
        node = directory.read_node()
        me = node["node_id"]
        chosen, everything = Application(load_mail, machines, extensions).load(has_mail(node))
        with _open(directory, node, everything, features) as state:
            view = state.view()
            info = _cluster_info(directory, view)
            names = {member.node_id: member.name for member in view.members.values()}
            answering, recovered = _ask_members(directory, state, node)
            members = []
            for each in sorted(view.live().values(), key=lambda member: member.name):
                here = each.node_id == me
                answers = each.node_id in answering
                members.append(Survivor(each.name, each.node_id, each.host, each.port, each.role, here, answers))
            index, term = state.last
            return Preview(
                info.name,
                info.cluster_id,
                node["name"],
                me,
                state.term,
                term,
                index,
                state.commit,
                state.checkpoint,
                index - state.commit,
                me in state.voters,
                sorted(names.get(each, each) for each in state.voters),
                majority(len(state.voters)),
                members,
                0 if view.active is None else view.active.number,
                read_revision(state.applier.tables("config")),
                exists(directory.path / RECOVER),
                _possible_loss(directory, state, me, answering, recovered, chosen),
            )


@as_owner()
@expands_app
def recover(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    *,
    confirm: str,
    app: str | None = None,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] | None = None,
    outlet: SystemLog | None = None,
    force: bool = False,
    reason: str = "",
    author: str = "",
) -> Recovered:
    """Turn the stopped node in `path` into a new single-node cluster, after the former cluster has lost its quorum.

    Use this only if the quorum is lost for good, or you will end up with two clusters. The new cluster has the same
    name as the former one, but a new id and new certificates. Afterward, start the node and invite the other hosts.
    After an error, either nothing has changed or calling again completes the recovery.

    Args:
        path: The data directory of the survivor. `backup.preview` helps you choose the one with the latest state.
        confirm: The name of the cluster, as a guard against mistakes.
        app: The application as "MODULE:NAME", as for `Node.open`.
        machines, extensions, features: As for `backup.preview`.
        outlet: The system log that receives the recovery event, as for `Node.open`.
        force: If true, recover even if enough voters answer to form a majority with this node, if a member that
            answers has later changes, or if another member has already been recovered. A node that has lost its
            certificate needs `force` only in the last case.
        reason, author: Why the cluster is recovered, and by whom. Both are recorded in the audit trail.

    Returns:
        The names and ids of the new cluster and its node, and the members that have to join again.

    Raises:
        Rejected: `confirm` is not the cluster's name (code `not-confirmed`), a majority or a recovered member answers
            (`quorum-alive`), this node is the only voter and can start (`quorum-not-lost`), it was removed (`removed`),
            it has no state (`nothing-to-recover`), or its tombstone is signed (`destroyed`).
        TryAgain: A member that answers has later changes (code `only-there`).
        StorageRefusal, StorageFailed, DataVersion: The data cannot be used, as for `backup.preview`.
        StorageFull: There is not enough disk space for the new state.
        Refusal: The process that creates the certificates cannot be run.
    """
    with DataDirectory.open(path) as directory:
        node = directory.read_node()
        chosen, everything = Application(load_mail, machines, extensions).load(has_mail(node))
        with _open(directory, node, everything, features) as state:
            answering, recovered = _ask_members(directory, state, node)
            if not force and not exists(directory.path / RECOVER):
                _check_no_unnoticed_recovery(node, recovered)
            possible_loss = _possible_loss(directory, state, node["node_id"], answering, recovered, chosen)
            decision = _decide(directory, node, state, answering, confirm, force, [author, reason])
            return replace(_execute(directory, node, state, decision, chosen, outlet), possible_loss=possible_loss)


def known_members(directory: DataDirectory, application: Application) -> set[str]:
    """Return the ids of all present and former members in the node's state. Raises the storage errors of `preview`."""
    node = directory.read_node()
    _, machines = application.load(has_mail(node))
    with _open(directory, node, machines, application.features) as state:
        return set(state.view().members)


def continue_alone(
    directory: DataDirectory, marker: LeaveMarker, application: Application, system_log: SystemLog | None
) -> None:
    """Turn a node that leaves its cluster into a cluster of one, or finish doing so. Raises the errors of `recover`."""
    node = directory.read_node()
    extensions, machines = application.load(has_mail(node))
    with _open(directory, node, machines, application.features) as state:
        decision = _stored_decision(directory.path / RECOVER)
        if decision is None:
            decision = _new_decision(directory, node, state, [marker.author, marker.reason]) | {LEFT: marker.event_id}
            view = state.view()
            if view.is_dismantled or is_removed(directory.path, view, node["node_id"]):
                decision[SUCCEEDS] = node["cluster_id"]
            decision["unheard"] = unheard_members(view)
            _store_decision(directory, node, decision)
        _execute(directory, node, state, decision, extensions, system_log)


def _open(
    directory: DataDirectory, node: dict[str, Any], machines: MachineSet, features: Sequence[str] | None
) -> StoppedNode:
    """Load the node's state. If a recovery cannot work around some damage, raise the same error as at startup."""
    examination = examine(directory)
    if examination.has_lost_tables:
        refuse_damaged(directory, node, examination, has_app=bool(machines.embedded))
    if fault := examination.faults.get(Part.MACHINES):
        refuse_damaged(directory, node, replace(examination, faults={Part.MACHINES: fault}))
    return StoppedNode(directory, machines, [node["founder"]], features, examination)


def _cluster_info(directory: DataDirectory, view: ClusterView) -> ClusterFacts:
    if view.info is None:
        raise rejected(
            "nothing-to-recover",
            "the data directory holds no cluster state: nothing was ever applied there",
            subject=str(directory.path),
            remedy=f"recover another survivor than the node in {directory.path}; see docs/cluster/repair.md",
        )
    return view.info


def _own_cluster_info(node: dict[str, Any]) -> ClusterFacts:
    """Return the identity of the node's cluster as its admission has left it in node.json."""
    realm = node.get("realm", "standalone")
    return ClusterFacts(
        node["cluster_id"], node["cluster"], node["lab"], node["product"], SCHEMA, realm, node["founder"]
    )


def _decide(
    directory: DataDirectory,
    node: dict[str, Any],
    state: StoppedNode,
    answering: _Answers,
    confirm: str,
    force: bool,
    why: list[str],
) -> dict[str, Any]:
    """Return the stored decision to recover. If there is none, check the preconditions and store a new one."""
    view = state.view()
    info = _cluster_info(directory, view)
    me = node["node_id"]
    name = node["name"]
    if confirm != info.name:
        raise rejected(
            "not-confirmed", f"to recover this cluster, confirm with its name, not {confirm!r}", subject=confirm
        )
    if (stored := _stored_decision(directory.path / RECOVER)) is not None:
        return stored
    check_finished(directory.path)
    # A destruction without enough signatures has deleted nothing, and may never finish.
    if view.destruction is not None and is_endorsed(view.chain_voters(), view.destruction.signatures):
        remedy = "start the node to let it finish"
        raise rejected("destroyed", f"cluster {info.name} is being destroyed", subject=info.name, remedy=remedy)
    if me not in view.live():
        raise rejected(
            "removed",
            f"{name} was removed from cluster {info.name}, and has no later state of it",
            subject=name,
            remedy="recover a host that is still a member; see docs/cluster/repair.md",
        )
    # A voter that is damaged, or was excluded after a rollback, cannot start, and has no other voter to rejoin.
    is_self_sufficient = _needed_voters(view, state) == {me} and is_endorsed(view.chain_voters(), [me])
    if is_self_sufficient and step_instead_of_start(directory, node, state.examination) is None:
        raise rejected(
            "quorum-not-lost", f"{name} is the only voter: it needs no other member", subject=name, remedy="start it"
        )
    keystore = Keystore(directory, info.cluster_id, me)
    if not force and _has_certificate(keystore):
        _check_quorum_lost(directory, info, state, node, answering)
        if later := _later_changes(answering):
            check_nothing_lost(later, f"stop {later[0].member} and run raftcluster recover there instead")
    decision = _new_decision(directory, node, state, why)
    if _is_cluster_alive(view, state, me, answering):
        decision[GIVEN_UP] = {}
    _store_decision(directory, node, decision)
    return decision


def _new_decision(directory: DataDirectory, node: dict[str, Any], state: StoppedNode, why: list[str]) -> dict[str, Any]:
    view = state.view()
    keystore = Keystore(directory, node["cluster_id"], node["node_id"])
    unseen: list[str] = []
    if view.info is not None and view.info.cluster_id == node["cluster_id"]:
        info = view.info
        others = [each for each in view.live().values() if each.node_id != node["node_id"]]
    else:  # A joiner leaves before its first state has arrived. Its tables are empty, or those of its backup.
        info = _own_cluster_info(node)
        others = []
        if Part.TRUST not in state.examination.faults:
            # The node is to ignore a roster that lists these members.
            unseen = [peer.name for peer in keystore.trust().peers.values()]
    return {
        "cluster_id": str(uuid.uuid4()),
        "former": info.values(),
        "generation": max([*keystore.on_disk(), state.last_generation]) + 1,
        "revision": max(view.revision, keystore.revision()) + 1,
        "removed": sorted([*unseen, *(each.name for each in others)]),
        "observers": sorted(each.name for each in others if each.role == "observer"),
        GIVEN_UP: {each.name: [each.host, each.port] for each in others},
        FORMER_KEYS: {each.name: [each.node_id, _current_and_past_pins(each, keystore)] for each in others},
        "decided_at": int(time.time()),
        "why": why,
        LEFT: "",
    }


def _store_decision(directory: DataDirectory, node: dict[str, Any], decision: dict[str, Any]) -> None:
    _audit_command(decision, node["name"], 0)  # Reject a malformed reason before storing the decision.
    directory.write(RECOVER, (json.dumps(decision, indent=2, sort_keys=True) + "\n").encode())


def _stored_decision(file: Path) -> dict[str, Any] | None:
    """Return the content of recover.json, or None if there is none. Raises `StorageFailed` if it is damaged."""
    stored = read_object(file)
    if stored is None:
        return None
    decision = {"why": ["", ""], "observers": [], LEFT: "", GIVEN_UP: {}, FORMER_KEYS: {}, **stored}
    try:
        if any(type(decision[name]) is not kind for name, kind in _DECISION.items()):
            raise ValueError("a field has the wrong type")
        ClusterFacts.of(decision["former"])
        author, reason = map(str, decision["why"])
    except (FrameError, KeyError, TypeError, ValueError) as error:
        raise damaged(file, f"it is not a valid recovery decision: {error}") from error
    return {**decision, "why": [author, reason]}


def _has_certificate(keystore: Keystore) -> bool:
    """Return True if this node's key and certificates are intact.

    Without them, this node cannot link to any member, even one that is running.
    """
    try:
        keystore.check(keystore.trust())
    except RaftclusterError:
        return False
    return True


def _current_and_past_pins(member: Member, keystore: Keystore) -> list[str]:
    """Return the hex fingerprints of a member's current and earlier keys.

    A host that was rolled back to a snapshot may still use an earlier key.
    """
    earlier = [link.content().voters.get(member.node_id) for link in keystore.readable_chain()]
    return sorted({pin.hex() for pin in (*member.pins, *earlier) if pin})


def _needed_voters(view: ClusterView, state: StoppedNode) -> set[str]:
    """Return the ids of the voters, including one that gave up its vote for a planned stop.

    A member that gave up its vote still counts, because its endorsement is still needed to replace a member.
    """
    return {*state.voters, *(each.node_id for each in view.away(state.voters))}


def _later_changes(answering: _Answers) -> list[DataLoss]:
    """Return the changes that this node lacks, starting with the member that has the most."""
    return sorted(filter(None, answering.values()), key=lambda each: (-each.number, each.member))


def _possible_loss(
    directory: DataDirectory,
    state: StoppedNode,
    me: str,
    answering: _Answers,
    recovered: Sequence[Member],
    extensions: Sequence[Extension],
) -> str:
    losses = [*map(str, _later_changes(answering)), _loss_since_stop(state.view(), state, me)]
    if (fault := state.examination.data_fault) and not exists(directory.path / RECOVER):
        losses.append(f"{fault.message}, so a recovery here loses any change after entry {state.last[0]}")
    losses += [f"{each.name} was already recovered, and this node lacks its later changes" for each in recovered]
    for extension in extensions:
        for kind in extension.recorded_files:
            losses.append(files_only_elsewhere(kind, state.rows(kind.table), directory.path))
    return "; ".join(filter(None, losses))


def _loss_since_stop(view: ClusterView, state: StoppedNode, me: str) -> str:
    """Describe what a recovery may lose if this node gave up its vote for a planned stop. Otherwise return ""."""
    if me not in [each.node_id for each in view.away(state.voters)]:
        return ""
    (partner,) = (view.members[each].name for each in state.voters)
    last_change = datetime.fromtimestamp(state.applier.stamp / 1000, UTC)
    return (
        f"this node gave up its vote when it stopped, and {partner} continued alone. Its last change is from "
        f"{last_change:%Y-%m-%dT%H:%M:%SZ}; later changes, greylist records and held mail are only on {partner}, "
        "and a recovery here loses them"
    )


def _is_majority(members: Collection[str], voters: set[str]) -> bool:
    return len(voters.intersection(members)) >= majority(len(voters))


def _is_cluster_alive(view: ClusterView, state: StoppedNode, me: str, answering: _Answers) -> bool:
    """Return True if the answering members have a quorum, or would be a complete cluster together with this node.

    A quorum that depends on this node counts only if it also has enough members to endorse a new generation. Otherwise
    the cluster could never again change its members or renew its certificates.
    """
    voters = _needed_voters(view, state)
    with_me = answering.keys() | {me}
    is_complete = _is_majority(with_me, voters) and is_endorsed(view.chain_voters(), with_me)
    return bool(answering) and (is_complete or _is_majority(answering, voters))


def _check_quorum_lost(
    directory: DataDirectory, info: ClusterFacts, state: StoppedNode, node: dict[str, Any], answering: _Answers
) -> None:
    """Raise `Rejected` if some voters answer and the former cluster is still viable.

    See `_is_cluster_alive` for the conditions.
    """
    view = state.view()
    voters = _needed_voters(view, state)
    alive = answering.keys() & voters
    if alive and _is_cluster_alive(view, state, node["node_id"], answering):
        step = step_instead_of_start(directory, node, state.examination)
        instead = "start this node instead" if step is None else f"instead, {step.to_remedy()}"
        names = ", ".join(sorted(view.members[each].name for each in alive))
        raise rejected(
            "quorum-alive",
            (f"of the {len(voters)} voters of cluster {info.name}, {names} answer: with this node they are a majority"),
            subject=info.name,
            remedy=f"{instead}; recover --force creates a second cluster anyway",
        )


def _check_no_unnoticed_recovery(node: dict[str, Any], recovered: Sequence[Member]) -> None:
    """Raise `Rejected` if another member was already recovered and this node has not raised an alarm about it.

    Once that alarm has been raised, a recovery here means that the operator has deliberately chosen this node's data.
    """
    for member in recovered:
        if member.node_id not in node.get(RECOVERED_MEMBERS, {}):
            raise rejected(
                "quorum-alive",
                f"{member.name} was already recovered, and runs the new cluster",
                subject=member.name,
                remedy="start this node and follow `raftcluster status`; recover --force creates a second cluster",
            )


def _ask_members(directory: DataDirectory, state: StoppedNode, node: dict[str, Any]) -> tuple[_Answers, list[Member]]:
    """Ask all other members concurrently whether they still run this cluster, and what data only they have.

    Returns their answers, and the members that run a recovered cluster instead.
    """
    recovered: list[Member] = []
    view = state.view()
    cluster_id = _cluster_info(directory, view).cluster_id
    keystore = Keystore(directory, cluster_id, node["node_id"])
    origin, _ = node["listen"]
    last_index, _ = state.last

    def ask(member: Member) -> _Answers:
        try:
            greeting = request_greeting((member.host, member.port), origin)
        except RaftclusterError as error:
            log.info("no answer from %s:%s: %s", member.host, member.port, error)
            return {}
        if standing_of(greeting, cluster_id, member.node_id) is MemberStanding.RECOVERED:
            recovered.append(member)
        if greeting.get("cluster") != cluster_id:
            return {}
        return {member.node_id: changes_only_on(member, greeting, keystore, origin, last_index)}

    others = [each for each in view.live().values() if each.node_id != node["node_id"]]
    with ThreadPool(max(1, len(others)), "raftcluster-recovery") as pool:
        answers = {node_id: later for answer in pool.map(ask, others) for node_id, later in answer.items()}
    return answers, recovered


def _execute(
    directory: DataDirectory,
    node: dict[str, Any],
    state: StoppedNode,
    decision: dict[str, Any],
    extensions: Sequence[Extension],
    system_log: SystemLog | None,
) -> Recovered:
    me = node["node_id"]
    generation = decision["generation"]
    revision = decision["revision"]
    former = ClusterFacts.of(decision["former"])
    info = replace(former, cluster_id=decision["cluster_id"], founder=me)
    view = state.view()
    keystore = Keystore(directory, info.cluster_id, me)
    left = decision[LEFT]
    failpoints.reach("recover.decided")
    if view.info is None or view.info.cluster_id != info.cluster_id:
        if member := view.members.get(me):
            name, address, product = member.name, (member.host, member.port), member.product
        else:  # The node had not caught up with its own admission.
            name, address, product = node["name"], tuple(node["advertise"]), node["product"]
        genesis = first_generation(keystore, generation, info, name, address, product)
        state.mark_origins()
        if left:
            kinds = [kind for each in extensions for kind in each.recorded_files]
            divisibles = [kind for kind in kinds if isinstance(kind, Divisible)]
            state.keep_share(divisibles, me, has_waited=node.get(WAITED_FOR) == left)
        else:
            _sign(directory, keystore, former, info, generation, decision["decided_at"])
        failpoints.reach("recover.tables.before")
        state.found_cluster(genesis, _audit_command(decision, node["name"], state.last[0]), me, revision)
    failpoints.reach("recover.tables.after")
    state.reset_log()
    assert state.anchor is not None, "the tables hold the new cluster"
    index = state.anchor.index
    removed = list(decision["removed"])
    about = {**node, "cluster_id": info.cluster_id, "cluster": info.name, "founder": me}
    if left:
        about[LEFT] = {"event_id": left, "members": removed, "cluster_id": former.cluster_id}
        for field_name in ("recovered_from", "restored_from", JOINED_WITH, TWO_HOSTS, WAITED_FOR):
            about.pop(field_name, None)
        for file in (STATEMENT, REMOVED):
            (directory.path / file).unlink(missing_ok=True)
    else:
        about["recovered_from"] = {
            "cluster_id": former.cluster_id,
            "decided_at": decision["decided_at"],
            "index": index,
            GIVEN_UP: decision[GIVEN_UP],
            FORMER_KEYS: decision[FORMER_KEYS],
        }
    about.pop(SUCCEEDS, None)
    if SUCCEEDS in decision:
        about[SUCCEEDS] = decision[SUCCEEDS]
    about.pop(RECOVERED_MEMBERS, None)
    directory.write_node(about)
    failpoints.reach("recover.identity")
    keystore.keep(StoredTrust(revision, generation, (generation,), {}))
    keystore.forget(keystore.on_disk() - {generation})
    (directory.path / GENESIS).unlink(missing_ok=True)
    if Part.RECEIPTS in state.examination.faults:  # The former cluster's receipts no longer apply.
        directory.remove(Part.RECEIPTS)
    with closing(Recorder(EventLog(directory.events), about, system_log)) as events:
        author, reason = decision["why"]
        common = {"former_id": former.cluster_id, "author": author, "reason": reason}
        if unheard := decision.get("unheard"):
            events.note("members-not-heard", event_id=left, members=unheard)
        if left:
            events.note("cluster-left", event_id=left, **common)
        else:
            events.note("cluster-recovered", index=index, removed=removed, **common)
    directory.remove(RECOVER)
    observers = list(decision["observers"])
    return Recovered(
        info.name,
        info.cluster_id,
        former.cluster_id,
        node["name"],
        me,
        generation,
        index,
        removed,
        observers=observers,
    )


def _audit_command(decision: dict[str, Any], name: str, index: int) -> Any:
    """Return the command that records the former cluster in the audit trail."""
    author, reason = decision["why"]
    return attributed(["recovered", decision["former"][0], index], author, name, reason)


def _sign(
    directory: DataDirectory,
    keystore: Keystore,
    former: ClusterFacts,
    info: ClusterFacts,
    generation: int,
    decided_at: int,
) -> None:
    """Write the statement that tells the members of the former cluster about the recovery.

    If this node has lost its former key, nothing is written, because those members could not verify the statement.
    """
    old = Keystore(directory, former.cluster_id, info.founder)
    try:
        identity = old.identity(old.trust().presented)
        key_matches(identity.key, identity.certificate)  # Raises if either one is damaged.
    except RaftclusterError:
        return
    root = keystore.roots([generation])[0]
    statement = RecoveryStatement(
        former.cluster_id, info.cluster_id, info.name, info.founder, certificate_hash(root), decided_at
    )
    directory.write(STATEMENT, statement.signed(identity.key, identity.certificate))
