"""Audit trail lookups for facts that the member table does not keep: former names, and the role of a removed member.

A command that is run again uses them to recognize its own earlier work. The wording of an entry's subject is replicated
and never changes, so it is safe to parse. All functions expect the entries in newest-first order.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from raftcluster.membership.state.audit_trail import MembershipChange


def was_renamed(changes: Sequence[MembershipChange], old: str, new: str) -> bool:
    """Return True if a member was renamed from `old` to `new`, and no member called `new` has been removed since."""
    return any((change.action, change.subject) == ("rename", f"{old} to {new}") for change in _since(changes, new))


def has_joined_in_place_of(changes: Sequence[MembershipChange], old: str, new: str) -> bool:
    """Return True if a host called `new` has joined since the last removal of `old`.

    If the trail has no such removal, any join of `new` counts.
    """
    return any(change.action == "join" and change.subject.startswith(f"{new} ") for change in _since(changes, old))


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
