"""Parsing of human-readable values for the greylist's settings."""

from raftcluster.codec import Value
from raftcluster.internal.arguments import to_seconds
from raftcluster.mail.greylist.machine.settings import CHOICES, DURATIONS


def to_stored(name: str, value: Value) -> Value:
    """Convert a value to its stored form: a duration such as `5m` to seconds, and a choice to lowercase.

    Raises `Rejected` for an invalid duration. The state machine validates everything else.
    """
    if not isinstance(value, str):
        return value
    if name in DURATIONS:
        return to_seconds(value, name)
    return value.strip().lower() if name in CHOICES else value
