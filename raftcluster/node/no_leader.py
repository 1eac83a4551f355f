"""Builds the error for a node that timed out waiting for a leader, with the reason if the node knows it."""

from typing import Final

from raftcluster.errors import Unavailable
from raftcluster.internal.error_classes import OTHER_CASES
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.refusals import Refused

_START: Final = "start a majority of the members, or open with ready_seconds=0"
_MIGRATE: Final = (
    "this node's state machines differ from theirs: run the same ones, "
    "or declare a new version, an addition or a removal as Migration(old=..., new=...)"
)


def no_leader(name: str, seconds: float, mesh: Mesh, partner: str = "") -> Unavailable:
    """Return the error for the node `name`, which found no leader within `seconds`.

    The error lists the running members whose links were refused, with the reasons. `partner` is the name of the only
    voter, if this node has given up its vote.
    """
    refusals = mesh.refused_links()
    if partner and not refusals:
        text = f"no leader: {name} gave up its vote when it stopped, and is waiting for {partner}, which has newer data"
        remedy = f"start {partner}; {OTHER_CASES}"
        return Unavailable(text, subject=name, remedy=remedy)
    if not refusals:
        return Unavailable(f"no leader within {seconds:g} s", subject=name, remedy=_START)
    members_by_reason: dict[str, list[str]] = {}
    for peer, refused in refusals.items():
        members_by_reason.setdefault(_reason(refused), []).append(mesh.label(peer))
    reasons = [f"no link to {' and '.join(sorted(names))}: {reason}" for reason, names in members_by_reason.items()]
    remedies = sorted({_remedy(each) for each in refusals.values()})
    if mesh.peers.keys() - refusals.keys() - mesh.links().keys():
        remedies.append("start the members that are down")
    return Unavailable(
        f"no leader within {seconds:g} s; {'; '.join(sorted(reasons))}", subject=name, remedy="; ".join(remedies)
    )


def _reason(refused: Refused) -> str:
    """Return the reason why a link was refused.

    A peer's text is put in quotes, because words such as "here" and "there" are from the peer's point of view.
    """
    if refused.by_peer:
        return f'the answer is "{refused.answer}"'
    return refused.message


def _remedy(refused: Refused) -> str:
    return _MIGRATE if refused.reason == "schema" else refused.remedy or "see the logs of both nodes"
