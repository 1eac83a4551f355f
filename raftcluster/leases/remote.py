"""Remote access to leases. A worker holds and renews its own leases; an administrator can only list leases."""

from __future__ import annotations

import builtins
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

from raftcluster.calls.call_table import ApiPart, CallTable, Returns
from raftcluster.calls.results import (
    TenureDict,
)
from raftcluster.errors import Forked
from raftcluster.leases.api import Leases
from raftcluster.leases.machine import LeaseHeld, LeaseLost

CALLS: Final = CallTable({each.code: each for each in (LeaseHeld, LeaseLost)})


class RemoteLeases(ApiPart):
    """`Node.lease` for administrators, who hold no leases."""

    list, alist = CALLS.call(
        "lease.list", Leases.list, returns=Returns[builtins.list[TenureDict]], right="read", sends_consistency=True
    )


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
        """Do nothing. A holder learns of a loss at its next renewal, and waiters are woken by `RemoteLines`."""
