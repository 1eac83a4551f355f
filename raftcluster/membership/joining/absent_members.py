"""Decides how a host joins while members are down. No I/O, so the simulation runs it unmodified.

A joining host needs a new certificate generation. One that `begin` starts is aborted unless every voter and learner
requests a certificate. So if one of them is down, a `rotate` first starts a generation that can do without it, and
`begin` adds the host to that one. The absent member is readmitted when it returns, as after any renewal. Both commands
are those of 2.0, so this needs no feature.
"""

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from raftcluster.codec import Value
from raftcluster.internal.error_classes import try_again
from raftcluster.membership.changes.removal import Quorum, check_nobody_away
from raftcluster.membership.joining.join_protocol import Bundle
from raftcluster.membership.state.records import Member, Role
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.generations import COLLECT_TIMEOUT_MS, MAX_OUTDATED_MS, busy
from raftcluster.membership.trust.manifests import is_endorsed


class Rotation(NamedTuple):
    """The arguments of the `rotate` command that starts a joiner's generation."""

    excluded: list[str]
    patient: bool


def rotation_for_join(
    view: ClusterView, quorum: Quorum, catching_up: Callable[[], Collection[str]], *, is_rejoining: bool = False
) -> Rotation | None:
    """Return the generation to start ahead of `begin`, or None if `begin` needs no help.

    `catching_up` returns the running members that are still receiving the cluster's data. It may block, so it is
    called only if a voter is down.

    Raises an error with the code `generation-under-way` if the join has to wait, and any other `TryAgain` to refuse it.
    """
    learners = _absent(view, quorum, "learner")
    # A node that sees no quorum may be the one that is cut off, so it concludes nothing about the voters.
    voters = _absent(view, quorum, "voter") if quorum.has_quorum() else []
    if not (is_rejoining or learners or voters):
        return None
    if voters and not is_rejoining:  # A rejoining member has been removed already, so it must not be refused.
        _check_enough_are_up(view, quorum, voters)
        _check_nobody_is_catching_up(view, catching_up(), voters)

    if view.pending is not None:
        is_doomed = view.pending.patient and bool(voters)
        if view.pending.phase == "collect" and not is_doomed:
            return None
        raise busy(view.pending)  # It might end just before `begin` is applied.
    if is_rejoining:  # Other members may have lost their data too, and then cannot answer even if they have a link.
        return Rotation(excluded=[], patient=False)
    if starting := [learner for learner in learners if view.time - learner.joined_at < COLLECT_TIMEOUT_MS]:
        raise try_again("generation-under-way", f"{_names(starting)} has just joined, and may be starting")
    # A voter is left out only if it misses the deadline, because it may be restarting, or be linked to the leader.
    return Rotation(excluded=[learner.node_id for learner in learners], patient=not voters)


def is_anyone_absent(view: ClusterView, quorum: Quorum) -> bool:
    """Return True if a generation would wait for a member that has no link with this node."""
    return bool(_absent(view, quorum, "voter") or _absent(view, quorum, "learner"))


def left_out_warning(bundle: Bundle) -> str:
    """Return a warning that names the members which the generation of a joiner's bundle has just left out, or ""."""
    awaited = [member for member in bundle.members if member.role != "observer" and not member.asleep_since]
    names = _names(member for member in awaited if 0 < member.generation < bundle.generation)
    days = MAX_OUTDATED_MS // 86_400_000
    return names and f"warning: {names} did not answer, and must return within {days} days, or else rejoin with a token"


def export_warning(exported: Value) -> str:
    """Return the `left_out_warning` for a bundle in the form that `certs.export` returns."""
    return left_out_warning(Bundle.read(exported))


def _absent(view: ClusterView, quorum: Quorum, role: Role) -> list[Member]:
    """Return the members of this role that a generation would wait for, and that have no link with this node."""
    awaited = [member for member in view.live().values() if member.generation and not member.asleep_since]
    return [member for member in awaited if member.role == role and member.node_id not in quorum.up]


def _check_enough_are_up(view: ClusterView, quorum: Quorum, down: list[Member]) -> None:
    """Raise `TryAgain` unless a generation without the voters that are `down` has both majorities of `exclude`."""
    check_nobody_away(view, quorum, "a join")
    members = view.live().values()
    present = [member.node_id for member in members if member.node_id in quorum.up and not member.asleep_since]
    voters = [member.node_id for member in members if member.role == "voter"]
    if not is_endorsed(voters, present) or not is_endorsed(view.chain_voters(), present):
        raise try_again(
            "endorsement-needed",
            f"without {_names(down)}, too few voters are up to endorse the certificates for a new host",
            subject=_names(down),
            remedy=f"start {_names(down)}; for other cases, see raftcluster status on a member",
        )


def _check_nobody_is_catching_up(view: ClusterView, catching_up: Collection[str], down: list[Member]) -> None:
    """Raise `TryAgain` if a member is catching up. It would miss the deadline too, and lose its links and its copy."""
    behind = [member for member in view.live().values() if member.node_id in catching_up and member.role != "observer"]
    if behind:
        raise try_again(
            "catching-up",
            f"while {_names(down)} is down, a join would cut off {_names(behind)}, which is catching up",
            subject=_names(behind),
            remedy=f"try again when {_names(behind)} has caught up",
        )


def _names(members: Iterable[Member]) -> str:
    return ", ".join(sorted(member.name for member in members))
