"""Decides whether a held message is intact, based on its record and the state of each host's copy."""

from collections.abc import Mapping


def is_intact(is_sealed: bool | None, copies: Mapping[str, str]) -> bool | None:
    """Return True if the record and at least one copy are intact, False if not, and None if that is unknown.

    Args:
        is_sealed: Whether the record's seal is valid, or None if the node has no key.
        copies: What `Census.of_message` found on each host. An unchecked copy counts as intact.
    """
    states = set(copies.values())
    if is_sealed is False or states & {"intact", "unchecked"}:
        return is_sealed
    return None if "no answer" in states else False
