"""The values of the greylist's settings as people write them."""

from __future__ import annotations

from raftcluster.codec import Value
from raftcluster.internal.arguments import to_seconds
from raftcluster.mail.greylist.machine.settings import CHOICES, DURATIONS


def to_stored(name: str, value: Value) -> Value:
    """Return the value that a setting stores: seconds for a text such as `5m`, and a choice in lower case.

    Raises `Rejected` for a text that is no time. The state machine judges all else.
    """
    if not isinstance(value, str):
        return value
    if name in DURATIONS:
        return to_seconds(value, name)
    return value.strip().lower() if name in CHOICES else value
