"""The rule that no host joins while a voter is down.

A joining host needs a new certificate generation, and every voter must request its certificate in it. Going on without
a voter would cost that voter its vote and its links, so the generation is aborted instead.
"""

from __future__ import annotations

from collections.abc import Callable

from raftcluster.errors import TryAgain
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.temporary import try_again


def refusal_for_missing_voters(view: ClusterView, me: str, is_down: Callable[[str], bool]) -> TryAgain | None:
    """Return the refusal for a joining host, or None if no voter that its generation would wait for `is_down`.

    `me` is this node's name. The refusal has the same code as that for a generation that was aborted.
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
