"""Recognises the repetition of a worker's call that changes only this node, and so has no result in the cluster."""

from __future__ import annotations

import threading
from collections import OrderedDict
from typing import Final

from raftcluster.internal.request_ids import upcoming_id

RECENT_REQUESTS: Final = 8_192
"""This many request ids are remembered. A worker repeats a call as soon as the node answers again."""
WORKER_COUNT_LIMIT: Final = 2**40
"""A count that a worker reports is less than this, so that sums of them fit into 64 bits."""


class RecentRequests:
    """The ids of the latest calls. Any thread may use it."""

    def __init__(self) -> None:
        self._ids: OrderedDict[bytes, None] = OrderedDict()
        self._lock = threading.Lock()

    def admit(self) -> bool:
        """Remember the call that this thread executes. Return False if it has been admitted before."""
        ident = upcoming_id()
        if ident is None:
            return True
        with self._lock:
            if ident in self._ids:
                return False
            self._ids[ident] = None
            if len(self._ids) > RECENT_REQUESTS:
                self._ids.popitem(last=False)
        return True
