"""Keeps a read that turns out to need a quorum from occupying a thread that is reserved for local reads.

Some reads answer from this node's tables if they can, and ask the cluster only otherwise, as for an unknown id.
"""

from contextvars import ContextVar
from typing import Final

is_local_only: Final = ContextVar("raftcluster.is_local_only", default=False)
"""Whether a query that would wait for the cluster raises `NeedsQuorum` instead."""


class NeedsQuorum(BaseException):
    """The read must be run again on a thread that may wait. Like a cancellation, it passes the handlers for errors."""
