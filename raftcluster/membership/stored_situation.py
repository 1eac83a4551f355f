"""Reads the members from a data directory, for the advice of a node that does not run."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import wait
from contextlib import closing
from pathlib import Path
from typing import Any

from raftcluster.errors import RaftclusterError, Removed
from raftcluster.internal import limits
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.launcher import SOME_APP, Launcher
from raftcluster.internal.steps import Step
from raftcluster.internal.thread_pool import ThreadPool
from raftcluster.membership.advice import MemberStanding, Situation, next_step
from raftcluster.membership.keystore import Keystore
from raftcluster.membership.node_record import has_mail
from raftcluster.membership.records import product_name
from raftcluster.membership.recovery_statement import standing_of
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.certificates import root_subject
from raftcluster.transport.connect import dial_untrusted
from raftcluster.transport.ports import Peer


def stored_launcher(path: Path, node: Mapping[str, Any], *, has_app: bool = False) -> Launcher:
    """Return the launcher of the node in `path`, whose node.json is `node`. Another product has classes of its own."""
    has_app = has_app or product_name(node["product"]) != product_name(PRODUCT)
    return Launcher.find(path, node["name"], app=SOME_APP if has_app else "")


def stored_step(
    directory: DataDirectory,
    node: Mapping[str, Any],
    own: MemberStanding,
    *,
    ask: bool = False,
    has_app: bool = False,
    damaged: Collection[str] = (),
    is_unreadable: bool = False,
) -> Step:
    """Return the next step for a node that cannot take part, because it has the standing `own`.

    `node` is node.json. With `ask` the other members are dialled, which may take some seconds. Otherwise they are taken
    to be up. This reads neither the log nor the tables, so it needs no lock. `damaged` has the ids of the members that
    are known to have unusable data. This node's data `is_unreadable` if its tables or its log cannot be opened.
    """
    me = node["name"]
    keystore = Keystore(directory, node["cluster_id"], node["node_id"])
    peers = list(keystore.trust().peers.values())
    names = {peer.node_id: peer.label for peer in peers} | {node["node_id"]: me}
    voters_over_time = [set(link.content().voters) for link in keystore.chain()] or [set(names)]
    voters = [name for member, name in names.items() if member in voters_over_time[-1]]
    observers = [name for member, name in names.items() if not any(member in each for each in voters_over_time)]
    standings = dict.fromkeys(names.values(), MemberStanding.UP) | {me: own}
    if ask and peers:
        generation = max(keystore.trust().trusted, default=0)
        for learnt in _ask_all(peers, node, generation):
            standings |= {name: each for name, each in learnt.items() if standings[name] is not MemberStanding.REMOVED}
    for member in names.keys() & damaged:
        if standings[names[member]] is MemberStanding.SILENT:  # One that answers may have rejoined.
            standings[names[member]] = MemberStanding.DAMAGED
    addresses = {peer.label: peer.address for peer in peers} | {me: tuple(node["advertise"])}
    situation = Situation(
        me,
        standings,
        voters=voters,
        endorsers=voters,
        observers=observers,
        unreadable=[me] if is_unreadable else [],
        addresses={name: sockets.text(address) for name, address in addresses.items()},
        has_mail=has_mail(node),
        launcher=stored_launcher(directory.path, node, has_app=has_app),
    )
    step = next_step(situation)
    assert step is not None, "this node is not up"
    return step


def _ask_all(peers: Sequence[Peer], node: Mapping[str, Any], generation: int) -> list[dict[str, MemberStanding]]:
    """Ask all peers at once. One that does not answer within the deadline of a call counts as silent."""
    pool = ThreadPool(len(peers), "raftcluster-situation")
    answers = {peer.label: pool.submit(_ask, peer, node, generation) for peer in peers}
    pool.shutdown(wait=False)  # A look-up of a name cannot be interrupted, so its thread is left behind.
    wait(answers.values(), limits.CALL_SECONDS)
    return [answer.result() if answer.done() else {name: MemberStanding.SILENT} for name, answer in answers.items()]


def _ask(peer: Peer, node: Mapping[str, Any], generation: int) -> dict[str, MemberStanding]:
    """Dial a peer, and return the standings that this shows, by name.

    The peer may know that this node was removed. If its certificates are later than this node's `generation`, the key
    of this node may have been replaced, so that only a token is sure to admit it.
    """
    origin = node["listen"][0]
    try:
        with closing(dial_untrusted(peer.address, origin=origin)) as stream:
            greeting = stream.greeting
        standing = standing_of(greeting, node["cluster_id"], peer.node_id)
        if standing is not MemberStanding.OUTSIDE:
            return {peer.label: standing}
        _, their_generation = root_subject(greeting["root"])
        # The question is public, and the program's state machines are not known here.
        hello = {key: greeting.get(key) for key in ("product", "schema")}
        with closing(dial_untrusted(peer.address, hello, origin=origin)) as stream:
            stream.receive()
            stream.send({"member": node["node_id"]})
            answer = stream.receive()
    except RaftclusterError:
        return {peer.label: MemberStanding.SILENT}
    if isinstance(answer, dict) and answer.get("refused") == Removed.code:
        return {node["name"]: MemberStanding.REMOVED}
    return {node["name"]: MemberStanding.UNACCEPTED} if their_generation > generation else {}
