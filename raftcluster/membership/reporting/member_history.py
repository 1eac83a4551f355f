"""Audit trail lookups for facts that the member table does not keep: former names, and the role of a removed member.

A command that is run again uses them to recognize its own earlier work. The wording of an entry's subject is replicated
and never changes, so it is safe to parse. All functions expect the entries in newest-first order.
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from raftcluster.membership.state.audit_trail import MembershipChange


class FormerHolder(NamedTuple):
    """What has become of the member that last had a name."""

    name: str
    """Its latest name."""
    is_member: bool


def former_holder(changes: Sequence[MembershipChange], name: str) -> FormerHolder:
    """Follow the last member that was called `name`, which no member is now, through its later renames.

    If the trail does not say how the name became free, that member counts as removed under this name.
    """
    holder = FormerHolder(name, is_member=False)
    for change in reversed(changes):
        followed = (name, holder.name) if holder.is_member else (name,)
        match change.action, change.subject.split(" "):
            case "rename", [old, "to", new] if old in followed:
                holder = FormerHolder(new, is_member=True)
            case "remove", [removed] if removed in followed:
                holder = FormerHolder(removed, is_member=False)
            case ("join", [taken, *_]) | ("rename", [_, "to", taken]) if taken == holder.name:
                # The name was free, so a recovery has dropped the member. That leaves no "remove" entry.
                holder = FormerHolder(taken, is_member=False)
    return holder


def has_joined_in_place_of(changes: Sequence[MembershipChange], old: str, new: str) -> bool:
    """Return True if the member that is now called `new` has joined under that name since the last removal of `old`.

    If the trail has no such removal, the time of the join does not matter.
    """
    name = new
    for change in _since(changes, old):
        match change.action, change.subject.split(" "):
            case "rename", [before, "to", after] if after == name:
                name = before
            case "join", [joined, *_] if joined == name:
                return name == new
    return False


def role_before_removal(changes: Sequence[MembershipChange], name: str) -> str | None:
    """Return the role, "voter" or "observer", that was last requested for the removed member `name`.

    Returns None if the trail does not reach back far enough.
    """
    invitation = None
    for change in changes[len(_since(changes, name)) :]:
        match change.action, change.subject.split(" "):
            case "init" | "restore" | "recover", _:  # The cluster had a single member then.
                return "voter"
            case "role", [member, "to", role] if member == name and invitation is None:
                return role
            case "rename", [old, "to", new] if new == name:
                name = old
            case "join", [member, *_] if member == name and invitation is None:
                invitation = change.subject
            case "invite", _ if invitation is not None and change.subject.startswith(invitation):
                return "voter" if change.subject == invitation else "observer"
    return None


def _since(changes: Sequence[MembershipChange], name: str) -> list[MembershipChange]:
    """Return the entries after the last removal of `name`, or all of them if there was none."""
    return list(takewhile(lambda change: (change.action, change.subject) != ("remove", name), changes))
