"""Operator advice for a stopped node, based on the members recorded in its data directory."""

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple, Protocol

from raftcluster.errors import RaftclusterError, Removed
from raftcluster.internal.reporting.steps import Step
from raftcluster.membership.changes.data_loss import ask_for_status
from raftcluster.membership.joining.join_protocol import public_query, request_greeting
from raftcluster.membership.joining.node_record import has_mail, stored_launcher
from raftcluster.membership.reporting.advice import MemberStanding, Situation, next_step
from raftcluster.membership.reporting.confirmation import ask_concurrently
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.recovery_statement import standing_of
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.certificates import root_subject
from raftcluster.transport.connect import dial_untrusted
from raftcluster.transport.ports import Peer


class RollbackEvidence(Protocol):
    """The part of `raftcluster.consensus.receipts.Evidence` that the advice needs."""

    excluded: dict[str, str]

    def promised_indexes(self) -> dict[str, int]: ...
    def has_lost_entries_of(self, holder: str, member: str, receipt: dict[str, int]) -> bool: ...


class _PeerAnswer(NamedTuple):
    """What a stopped node learned by dialing one peer."""

    standings: dict[str, MemberStanding]
    """Standings by member name. May include the asking node, for example if the peer knows that it was removed."""
    last_index: int | None = None
    """The last index of the peer's log. Set only for a peer without a leader, whose log is not growing."""
    receipt: dict[str, int] | None = None
    """The peer's own receipt. Set only for a peer with a leader, whose log keeps growing."""


def stored_step(
    directory: DataDirectory,
    node: Mapping[str, Any],
    own: MemberStanding,
    *,
    ask: bool = False,
    has_app: bool = False,
    evidence: RollbackEvidence | None = None,
    is_unreadable: bool = False,
) -> Step:
    """Return the next step for a node that cannot participate because of its standing `own`.

    `node` is the content of node.json. If `ask` is true, the other members are dialed, which may take several seconds.
    Otherwise they are assumed to be up. Reads neither the log nor the tables, so it needs no lock. `evidence` is what
    the node's rollback detector saved. `is_unreadable` means that the node's tables or log cannot be opened.
    """
    me = node["name"]
    keystore = Keystore(directory, node["cluster_id"], node["node_id"])
    peers = list(keystore.trust().peers.values())
    names = {peer.node_id: peer.label for peer in peers} | {node["node_id"]: me}
    voters_over_time = [set(link.content().voters) for link in keystore.readable_chain()] or [set(names)]
    voters = [name for node_id, name in names.items() if node_id in voters_over_time[-1]]
    # The roles are in the tables, which are not read here. A member that no manifest has named counts as an observer.
    ever_named = set().union(*voters_over_time)
    observers = [name for node_id, name in names.items() if node_id not in ever_named]
    standings = dict.fromkeys(names.values(), MemberStanding.UP) | {me: own}
    promised = evidence.promised_indexes() if evidence else {}
    behind = set()
    answers = _ask_all(peers, node, keystore) if ask else {}
    for node_id, answer in answers.items():
        for name, standing in answer.standings.items():
            if standings[name] is not MemberStanding.REMOVED:
                standings[name] = standing
        # An excluded node never links again, so it has no other way to reveal that a member was rolled back too.
        if answer.last_index is not None and answer.last_index < promised.get(node_id, 0):
            standings[names[node_id]] = MemberStanding.DAMAGED
            has_less = answer.last_index < promised.get(node["node_id"], 0)
            behind.add(names[node_id] if has_less else me)
    if evidence is not None:
        for node_id in _forked_peers(node["node_id"], evidence, answers):
            standings[names[node_id]] = MemberStanding.FORKED
        for node_id in names.keys() & evidence.excluded:
            if standings[names[node_id]] is MemberStanding.SILENT:  # One that answers may have rejoined.
                standings[names[node_id]] = MemberStanding.DAMAGED
    addresses = {peer.label: peer.address for peer in peers} | {me: tuple(node["advertise"])}
    situation = Situation(
        me,
        standings,
        voters=voters,
        endorsers=voters,
        observers=observers,
        behind=behind,
        leaderless=[names[node_id] for node_id, answer in answers.items() if answer.last_index is not None],
        unreadable=[me] if is_unreadable else [],
        addresses={name: sockets.text(address) for name, address in addresses.items()},
        has_mail=has_mail(node),
        launcher=stored_launcher(directory.path, node, has_app=has_app),
    )
    step = next_step(situation)
    assert step is not None, "this node is not up"
    return step


def _forked_peers(me: str, evidence: RollbackEvidence, answers: Mapping[str, _PeerAnswer]) -> list[str]:
    """Return the ids of the peers whose history has forked from this node's.

    A peer has forked if it was rolled back and lost entries that this node still has. If one has, then all peers that
    sent a receipt count as forked.
    """
    receipts = {peer: answer.receipt for peer, answer in answers.items() if answer.receipt is not None}
    if any(evidence.has_lost_entries_of(me, peer, receipt) for peer, receipt in receipts.items()):
        return list(receipts)  # Members that follow one leader have the same history.
    return []


def _ask_all(peers: Sequence[Peer], node: Mapping[str, Any], keystore: Keystore) -> dict[str, _PeerAnswer]:
    """Query all peers concurrently and return their answers by id. A peer that times out counts as silent."""
    answers = ask_concurrently(lambda peer: _ask(peer, node, keystore), peers)
    return {peer.node_id: answers.get(peer, _PeerAnswer({peer.label: MemberStanding.SILENT})) for peer in peers}


def _ask(peer: Peer, node: Mapping[str, Any], keystore: Keystore) -> _PeerAnswer:
    """Dial a peer, and return what it reveals about its own state and about this node's membership.

    If the peer's certificates are newer than this node's, this node is reported as `UNACCEPTED`. This node's key may
    have been replaced in that case, so only a token is certain to get the node readmitted.
    """
    origin = node["listen"][0]
    try:
        greeting = request_greeting(peer.address, origin)
        standing = standing_of(greeting, node["cluster_id"], peer.node_id)
        if standing is not MemberStanding.OUTSIDE:
            return _PeerAnswer({peer.label: standing})
        _, their_generation = root_subject(greeting["root"])
        # The query is public, and the application's state machines are not known here, so echo the peer's.
        hello = {key: greeting.get(key) for key in ("product", "schema")}
        with closing(dial_untrusted(peer.address, hello, origin=origin)) as stream:
            answer = public_query(stream, {"member": node["node_id"]})
    except RaftclusterError:
        return _PeerAnswer({peer.label: MemberStanding.SILENT})
    if isinstance(answer, dict) and answer.get("refused") == Removed.code:
        return _PeerAnswer({node["name"]: MemberStanding.REMOVED})
    if their_generation > max(keystore.trust().trusted, default=0):
        return _PeerAnswer({node["name"]: MemberStanding.UNACCEPTED})
    with suppress(RaftclusterError, OSError):
        if running := ask_for_status(peer.node_id, greeting, keystore, origin):
            if running.status["leader"] is None:
                return _PeerAnswer({}, last_index=running.status["last_index"])
            return _PeerAnswer({}, receipt=running.receipt)
    return _PeerAnswer({})
