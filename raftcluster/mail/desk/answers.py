"""What the answers about waiting mail and about held mail have in common."""

from __future__ import annotations

from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected

DESK_CHANGE_SECONDS: Final = 10.0
"""The change that a button makes has this deadline, which outlasts an election."""

ASK_ADMINISTRATOR: Final = "Ask the mail administrator."

Row = dict[str, Value]


class Declined(Rejected):
    """A refusal that is worded for the help desk already."""
