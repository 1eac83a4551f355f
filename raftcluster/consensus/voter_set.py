"""The cluster's set of voters, derived from the log alone.

The voters at index i are those of the checkpoint, modified by every membership entry up to i. There is thus no second
copy that could disagree with the log after a restart, a truncation or a snapshot. (pysyncobj forgets appended changes
at a restart, and stores uncommitted ones in snapshots: see lines 885-890, 1469 and 1508 of its `syncobj.py`.)

Only one change is in progress at a time, and each adds or removes one voter, so that the majorities of any two
consecutive configurations overlap (Raft dissertation, section 4.1).
"""

from collections.abc import Iterable
from typing import NamedTuple

from raftcluster.codec import pack, unpack
from raftcluster.errors import FrameError

MEMBERSHIP = b"\x02"
"""Type byte of a membership entry, as defined by the engine."""


class VoterChange(NamedTuple):
    """The addition or removal of one voter."""

    action: str
    """`add` or `rem`, as the engine spells them."""
    node: str


def encode(change: VoterChange) -> bytes:
    """Return the bytes that follow the type byte in the membership entry for `change`."""
    return pack([change.action, change.node])


def decode(command: bytes) -> VoterChange | None:
    """Return the change in an entry's command, or None if the entry is not a well-formed membership entry."""
    if command[:1] != MEMBERSHIP:
        return None
    try:
        value = unpack(command[1:], limit_bytes=4096)
    except FrameError:
        return None
    match value:
        case ["add" | "rem" as action, str(node)]:
            return VoterChange(action, node)
    return None


def fold(voters: Iterable[str], changes: Iterable[VoterChange]) -> frozenset[str]:
    """Return the voters that result when `changes` are applied to `voters` in order."""
    result = set(voters)
    for change in changes:
        if change.action == "add":
            result.add(change.node)
        else:
            result.discard(change.node)
    return frozenset(result)
