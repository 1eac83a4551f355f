"""The `status` call, which every client has. It is separate from `api` so that a client can load it alone."""

from __future__ import annotations

import os
from typing import Final

from raftcluster.calls.call_table import CallTable
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.internal.waiting.aio import twin
from raftcluster.status import NodeStatus

CALLS: Final = CallTable()


class StatusApi(StreamClient):
    """A client that can ask for the node's status."""

    def __init__(self, path: str | os.PathLike[str], timeout: float | None) -> None:
        super().__init__(path, timeout)
        self.know(CALLS)

    @CALLS.declared("status", workers=True, right="read")
    def status(self) -> NodeStatus:
        """Return the node's status, as `Node.status` does. This needs no quorum."""

    astatus = twin(status)
