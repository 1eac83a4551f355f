"""Checks a data directory's record of a join or a removal against what the members know now.

A node that is not running hears of no changes. So a repeated command asks the members before it reports that nothing is
left to do. Their answers are not authenticated, and therefore never change anything on this host.

If no member answers, the record stands, with a warning. An application that joins at every start must be able to start
before the other members do.
"""

from collections.abc import Callable, Collection, Mapping
from concurrent.futures import wait
from contextlib import closing
from typing import Any, NamedTuple

from raftcluster.errors import RaftclusterError, Removed
from raftcluster.internal import limits
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.membership.changes.removal import is_relied_on, unconfirmed_removal
from raftcluster.membership.joining.join_protocol import public_query
from raftcluster.membership.state.records import rejected
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage.directory import DataDirectory, has_run, knows_removal
from raftcluster.transport import sockets
from raftcluster.transport.certificates import root_subject
from raftcluster.transport.connect import dial_any_cluster
from raftcluster.transport.handshake import NO_CLUSTER
from raftcluster.transport.ports import Address


class _Answer(NamedTuple):
    """What another host says about itself and about this node."""

    cluster_id: str
    generation: int
    """The generation that the host presents."""
    is_member: bool
    is_removed: bool


def invitation_remedy(name: str) -> str:
    """Return the advice for a host that still has its data, but is no longer a member."""
    return (
        f"on a running member: raftcluster invite {name}; then here: `raftcluster rejoin --invited`; "
        "a host that should not vote needs invite --observer"
    )


def is_removed_by_peers(directory: DataDirectory, node: Mapping[str, Any]) -> bool:
    """Ask the members whether they have removed this node. Return False if none answers. May take several seconds."""
    return any(answer.is_removed for answer in _ask_all(directory, node).values())


def is_confirmed_member(directory: DataDirectory, node: Mapping[str, Any], address: Address | None) -> bool:
    """Return True if a peer or the host at `address` knows this node as a member, and none knows of its removal."""
    try:
        answers = _ask_all(directory, node, address).values()
    except RaftclusterError:  # The node's certificates are damaged.
        return False
    return any(answer.is_member for answer in answers) and not any(answer.is_removed for answer in answers)


def confirm_join(directory: DataDirectory, address: Address | None, warn: Callable[[str], None]) -> None:
    """Raise `Rejected` if the node has been removed since it joined, or its cluster was replaced before it ever ran.

    The host at `address` is asked along with the members that the node knows. A node that has run does not depend on
    that host, which may have left the cluster and been reused since.
    """
    node = directory.read_node()
    name = node["name"]
    answers = _ask_all(directory, node, address)
    if knows_removal(directory.path) or any(answer.is_removed for answer in answers.values()):
        text = f"{name} had joined, but has since been removed from cluster {node['cluster']}"
        raise rejected(Removed.code, text, subject=name, remedy=invitation_remedy(name))
    if any(answer.is_member for answer in answers.values()) or not _peer_addresses(directory, node):
        return
    if address is not None and address in answers and answers[address].cluster_id != node["cluster_id"]:
        where = sockets.text(address)
        text = f"{name} had joined, but the host at {where} now belongs to another cluster"
        remedy = (
            f"to join that cluster, run there: raftcluster invite {name}; "
            f"then here: `raftcluster rejoin {where} --invited`"
        )
        if not has_run(directory):
            raise rejected("fingerprint", text, subject=where, remedy=remedy)
        warn(f"warning: {text} ({remedy})")
    warn(
        f"warning: no member confirms that {name} is still a member. They may be down, or their firewalls keep it out "
        "because it was removed; check with raftcluster members on one of them"
    )


def confirm_removal(directory: DataDirectory, warn: Callable[[str], None]) -> None:
    """Raise `InProgress` if the node's removal needs a certificate generation that the members do not have yet."""
    node = directory.read_node()
    chain = Keystore(directory, node["cluster_id"], node["node_id"]).readable_chain()
    if not is_relied_on(chain, node["node_id"]):
        return
    answers = _ask_all(directory, node).values()
    generations = [answer.generation for answer in answers if answer.cluster_id == node["cluster_id"]]
    if not generations:
        warn("warning: no member confirms that the removal is complete; to be sure, run this command on a member")
    elif max(generations) <= chain[-1].content().generation:
        raise unconfirmed_removal(node["name"])


def ask_concurrently[H, A](ask: Callable[[H], A], hosts: Collection[H]) -> dict[H, A]:
    """Call `ask` for all hosts at once, and return the answers that arrive within `CALL_SECONDS`.

    Unlike with `fan_out.ask_all`, the answers keep the order of `hosts`, and an error of `ask` reaches the caller.
    """
    pool = ThreadPool(len(hosts), "raftcluster-situation")
    questions = {host: pool.submit(ask, host) for host in hosts}
    pool.shutdown(wait=False)  # A DNS lookup cannot be interrupted, so its thread is abandoned.
    wait(questions.values(), limits.CALL_SECONDS)
    return {host: question.result() for host, question in questions.items() if question.done()}


def _peer_addresses(directory: DataDirectory, node: Mapping[str, Any]) -> set[Address]:
    peers = Keystore(directory, node["cluster_id"], node["node_id"]).trust().peers.values()
    return {peer.address for peer in peers}


def _ask_all(directory: DataDirectory, node: Mapping[str, Any], extra: Address | None = None) -> dict[Address, _Answer]:
    """Ask the node's peers and the host at `extra` concurrently, and return the answers that arrive in time."""
    addresses = _peer_addresses(directory, node) | ({extra} if extra else set())
    answers = ask_concurrently(lambda address: _ask(address, node), addresses)
    return {address: answer for address, answer in answers.items() if answer is not None}


def _ask(address: Address, node: Mapping[str, Any]) -> _Answer | None:
    """Return the answer of the host at `address`, or None if no node of any cluster answers there."""
    try:
        with closing(dial_any_cluster(address, node["listen"][0])) as stream:
            root = stream.greeting["root"]
            if stream.greeting["cluster"] == NO_CLUSTER or not isinstance(root, bytes):
                return None
            cluster_id, generation = root_subject(root)
            reply = public_query(stream, {"member": node["node_id"]})
    except RaftclusterError:
        return None
    if cluster_id != node["cluster_id"] or not isinstance(reply, dict):
        reply = {}
    return _Answer(cluster_id, generation, reply.get("member") is True, reply.get("refused") == Removed.code)
