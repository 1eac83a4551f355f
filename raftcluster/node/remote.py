"""`Node.teardown` in another process. No worker may make these calls."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.internal.private import internals
from raftcluster.lifecycle.destruction import ClusterDestruction
from raftcluster.node.teardown import Teardown

CALLS: Final = CallTable(workers=False)


class RemoteTeardownInternals(NamedTuple):
    """The private call of `RemoteTeardown` that the command line makes."""

    destroy_this_host: Callable[..., str]


class RemoteTeardown(ApiPart):
    """`Node.teardown` in another process."""

    plan, aplan = CALLS.call("teardown.plan", Teardown.plan)
    progress, aprogress = CALLS.call("teardown.progress", Teardown.progress)
    _destroy_this_host = CALLS.call(
        "teardown.destroy_this_host",
        ClusterDestruction.destroy_this_host,
        part=lambda node: internals(node).destruction,
    )[0]

    @property
    def _internals(self) -> RemoteTeardownInternals:
        return RemoteTeardownInternals(self._destroy_this_host)
