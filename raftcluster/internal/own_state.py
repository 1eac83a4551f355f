"""Marks reads that describe this node, and therefore must not wait for the cluster's data.

After `join` or `rejoin`, a node's tables are empty until it has caught up. Reads normally wait for that, because an
application would mistake "no data yet" for "not set". In the meantime, however, the node must report its status and
alarms. Those reads use the tables as they are, so no decision may be based on them.
"""

from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Final

is_reading_own_state: Final = ContextVar("raftcluster.is_reading_own_state", default=False)


def reading_own_state() -> AbstractContextManager[object]:
    """Let local reads in this block use the tables as they are, even if the node has never caught up."""
    return is_reading_own_state.set(True)
