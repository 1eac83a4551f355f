"""The `status` call, which every client has. It is separate from `api` so that a client can load it alone."""

from __future__ import annotations

from typing import Final

from raftcluster.calls.call_table import CallTable
from raftcluster.calls.client_base import ClientBase
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.internal.waiting.aio import twin
from raftcluster.status import NodeStatus

CALLS: Final = CallTable()


class StatusApi(ClientBase):
    """A client that can ask for the node's status."""

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        self._client.know(CALLS)

    @CALLS.declared("status", workers=True, right="read")
    def status(self) -> NodeStatus:
        """Return the node's status, as `Node.status` does. This needs no quorum."""

    astatus = twin(status)
