"""Finds the values that a settings type accepts, after a change that it does not accept.

The nodes cannot check a date or run a validator, so such a change may be stored from the command line. The result is
what the values would be if every such change had been refused.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from raftcluster.codec import Value


class Version(NamedTuple):
    """What is needed here of a `ConfigVersion`."""

    revision: int
    number: int
    value: Value
    deleted: bool


Histories = Mapping[tuple[bool, str], Sequence[Version]]
"""The kept versions of each key, by whether the key is an override and by the name of its field."""
_State = dict[tuple[bool, str], Version]


def usable_values(histories: Histories, fits: Callable[[dict[str, Value]], bool]) -> dict[str, Value] | None:
    """Return the values of the newest revision that fits, with each later change that still fits.

    Returns None if no kept revision fits.
    """
    oldest: _State = {}
    changes: dict[int, _State] = {}
    for key, versions in histories.items():
        for version in versions:
            changes.setdefault(version.revision, {})[key] = version
        # A key whose earlier versions are forgotten must not count as unset.
        if versions and (first := min(versions, key=lambda each: each.revision)).number > 1:
            oldest[key] = first
    stored = oldest
    usable = stored if fits(_values(stored)) else None
    for revision in sorted(changes):
        stored = stored | changes[revision]
        if fits(_values(stored)):
            usable = stored
        elif usable is not None and fits(_values(usable | changes[revision])):
            usable = usable | changes[revision]
    return None if usable is None else _values(usable)


def _values(state: _State) -> dict[str, Value]:
    """Return the values by field name. Overrides sort last, and so win."""
    return {
        name: state[is_override, name].value
        for is_override, name in sorted(state)
        if not state[is_override, name].deleted
    }
