"""Judges whether one held message is intact, from its record and from what each host has of it."""

from __future__ import annotations

from collections.abc import Mapping


def is_intact(is_sealed: bool | None, copies: Mapping[str, str]) -> bool | None:
    """Return True if the record and at least one copy are intact, and None if that is not known.

    Args:
        is_sealed: Whether the seal of the record fits, or None if the node has no key.
        copies: What `Census.of_message` has found on each host. A copy that a host has not checked counts as intact.
    """
    states = set(copies.values())
    if is_sealed is False or states & {"intact", "unchecked"}:
        return is_sealed
    return None if "no answer" in states else False
