"""Leases in another process, which holds and renews its own leases."""

from __future__ import annotations

__lazy_modules__ = ["raftcluster.calls.remote_stream", "raftcluster.calls.remote_wait_queues"]

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.calls.remote_wait_queues import RemoteWaitQueues
from raftcluster.errors import Forked
from raftcluster.leases.api import Leases, LeasesBackend
from raftcluster.leases.machine import NAME

CALLS: Final = CallTable()


@CALLS.proxy("lease")
class RemoteLeases(ApiPart, Leases):
    """`Node.lease` in another process."""

    def __init__(self, client: StreamClient, backend: WorkerLeases) -> None:
        super().__init__(client)
        Leases.__init__(self, backend)


class WorkerLeases(LeasesBackend):
    """The leases of a `Worker` or a `Client`, whose connection notifies the waiting ones of changes."""

    def __init__(self, client: StreamClient, handle: Any) -> None:
        self._client = client
        self._remote_host = WorkerLeaseHost(handle)
        super().__init__(self._remote_host, RemoteWaitQueues(client.lasting, NAME))

    def forget(self, handle: Any) -> None:
        """Leave the leases to the parent of this forked process."""
        self._remote_host.detach()
        # Reinitialize in place, because a fork from C may be noticed only during a call that uses this object.
        WorkerLeases.__init__(self, self._client, handle)


class WorkerLeaseHost:
    """The `Host` for a worker's leases. The worker shares its CLOCK_BOOTTIME with the node."""

    def __init__(self, worker: Any) -> None:
        self._worker = worker
        self.propose = worker.propose
        self.apropose = worker.apropose
        self.submit = worker.submit
        self.query: Callable[..., Any] = partial(worker.query, consistency="local")  # The default of a `Host`.
        self.aquery: Callable[..., Any] = partial(worker.aquery, consistency="local")

    def detach(self) -> None:
        """Reject all further calls. Used in a forked child.

        The child could otherwise release its parent's leases when it leaves a `with` block.
        """

        def refuse(*_: object, **__: object) -> NoReturn:
            text = "this lease was created in the parent of this forked process"
            raise Forked(text, subject="fork", remedy="call `worker.lease` after forking")

        self.propose = self.apropose = self.submit = self.query = self.aquery = refuse

    @property
    def id(self) -> str:
        return str(self._worker.id)

    @property
    def name(self) -> str:
        return str(self._worker.name)

    def on_apply(self, machine: str, callback: Callable[[int], None]) -> None:
        """Do nothing. A holder learns of a loss at its next renewal, and waiters are woken by `RemoteWaitQueues`."""
