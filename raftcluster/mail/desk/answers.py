"""Definitions shared by the help desk's handlers for waiting mail and for held mail."""

from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected, Unavailable

DESK_CHANGE_SECONDS: Final = 10.0
"""Timeout for a change that a help desk user requests. Long enough to outlast an election."""

ASK_ADMINISTRATOR: Final = "Ask the mail administrator."

Row = dict[str, Value]


class LogUnreadable(Unavailable):
    """A host's mail log cannot be read at the moment. The message is written for the help desk."""

    code = Rejected.code


class Declined(Rejected):
    """A rejection whose message is already worded for help desk staff."""
