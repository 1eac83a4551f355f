"""The record that the calls of `node.notifications` return. This module is pure."""

from typing import Literal, NamedTuple

from raftcluster.codec import Value

Severity = Literal["info", "warning", "error", "critical"]


class Notification(NamedTuple):
    """One notification in the stream. Its times are cluster time, in milliseconds since 1970."""

    position: int
    """Position in the stream. Positions increase and are never reused."""
    severity: str
    """One of `info`, `warning`, `error` and `critical`."""
    text: str
    """The human-readable message."""
    key: str
    """The deduplication key under which repeats are counted. May be empty."""
    payload: Value
    """Plain values that the publisher attached for programs to read."""
    node: str
    """Name of the node that published the notification."""
    time: int
    """Time of publication."""
    expires: int
    """Time at which the notification expires."""
    repeats: int
    """Number of times the same key was published again before the notification was acknowledged or expired."""
    acknowledged: list[Value] | None
    """The author, node and time of the acknowledgment, or None if the notification has not been acknowledged."""
