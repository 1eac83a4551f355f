"""Marks the reads that describe this node, and so must not wait for the cluster's data.

After `join` or `rejoin`, a node's tables are empty until it has caught up. A read then waits, because a program would
take "no data yet" for "not set". But the node has to report its status and alarms meanwhile, and to answer checks of
mail in time. Those reads take the tables as they are.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

is_reading_own_state: Final = ContextVar("is_reading_own_state", default=False)


@contextmanager
def reading_own_state() -> Iterator[None]:
    """Let the local reads in this block take the tables as they are, even if the node has never caught up."""
    before = is_reading_own_state.set(True)
    try:
        yield
    finally:
        is_reading_own_state.reset(before)
