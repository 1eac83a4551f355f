"""The checker of a set whose entries are added and removed, each name by only one client.

Every change that was acknowledged must hold on every node.
"""

from collections.abc import Collection, Iterable
from typing import Literal, NamedTuple

Outcome = Literal["done", "never", "unknown"]


class Change(NamedTuple):
    """The result that one client got for adding or removing `name`, in the order of its calls."""

    name: str
    action: Literal["add", "remove"]
    outcome: Outcome


def violations(changes: Iterable[Change], final: Collection[str], who: str) -> list[str]:
    """Return the violations in `final`, the names that node `who` holds at the end."""
    may: dict[str, set[bool]] = {}
    """Maps each name to its allowed final states: True for present, False for absent."""
    for change in changes:
        now = may.setdefault(change.name, {False})
        after = change.action == "add"
        if change.outcome == "done":
            may[change.name] = {after}
        elif change.outcome == "unknown":
            may[change.name] = now | {after}
    found = [
        f"{who} lacks {name}, which was added" for name, states in may.items() if states == {True} and name not in final
    ]
    found += [f"{who} has {name}, which is not to be there" for name in final if True not in may.get(name, {False})]
    return found
