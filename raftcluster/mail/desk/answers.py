"""Definitions shared by the help desk's answers about waiting mail and about held mail."""

from __future__ import annotations

from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected

DESK_CHANGE_SECONDS: Final = 10.0
"""Timeout for a change triggered by a button. Long enough to outlast an election."""

ASK_ADMINISTRATOR: Final = "Ask the mail administrator."

Row = dict[str, Value]


class Declined(Rejected):
    """A rejection whose message is already worded for help desk staff."""
