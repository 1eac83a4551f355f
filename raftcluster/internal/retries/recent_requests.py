"""Deduplicates retries of worker calls that only change this node, and therefore have no result in the cluster."""

import threading
from collections import OrderedDict
from typing import Final

from raftcluster.internal.retries.request_ids import upcoming_id

RECENT_REQUESTS: Final = 8_192
"""Number of request ids remembered. That is enough because a worker retries as soon as the node responds again."""
WORKER_COUNT_LIMIT: Final = 2**40
"""Exclusive upper bound on a count that a worker reports, so that sums of counts fit in 64 bits."""


class RecentRequests:
    """The request ids of the most recent calls. Thread-safe."""

    def __init__(self) -> None:
        self._ids: OrderedDict[bytes, None] = OrderedDict()
        self._lock = threading.Lock()

    def admit(self) -> bool:
        """Record the call that this thread is executing. Return False if it is a retry of one already admitted."""
        request_id = upcoming_id()
        if request_id is None:
            return True
        with self._lock:
            if request_id in self._ids:
                return False
            self._ids[request_id] = None
            if len(self._ids) > RECENT_REQUESTS:
                self._ids.popitem(last=False)
        return True
