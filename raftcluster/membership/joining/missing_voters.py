"""The rule that no new host joins while a voter is down.

A joining host needs a new certificate generation, in which every voter must request a certificate. A voter that was
left out would lose its vote and its links, so the generation is aborted instead. The rule does not apply to a member
that rejoins.
"""

from __future__ import annotations

from collections.abc import Callable

from raftcluster.errors import TryAgain
from raftcluster.internal.error_classes import try_again
from raftcluster.membership.state.tables import ClusterView


def refusal_for_missing_voters(view: ClusterView, me: str, is_down: Callable[[str], bool]) -> TryAgain | None:
    """Return the refusal for a joining host if a voter is down, or else None.

    Voters with an outdated certificate are ignored, because the joiner's generation would not wait for them. `me` is
    this node's name. The refusal has the code `aborted`.
    """
    voters = [member for member in view.live().values() if member.role == "voter" and not member.asleep_since]
    names = ", ".join(sorted(member.name for member in voters if is_down(member.node_id)))
    if not names:
        return None
    remedy = "start it, or remove it with raftcluster members remove"
    if len(voters) == 2:  # One of two voters cannot be removed while it is down.
        remedy = "start it; if it is gone for good: raftcluster recover"
    text = f"no host is added while a voter is down, and {me} has no link to {names}"
    return try_again("aborted", text, subject=names, remedy=remedy)
