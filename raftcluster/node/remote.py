"""`Node.teardown` in another process. No worker may make these calls."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.internal.waiting.aio import to_async
from raftcluster.lifecycle.destruction import ClusterDestruction
from raftcluster.node.teardown import Teardown

CALLS: Final = CallTable()


@CALLS.proxy("teardown")
class RemoteTeardown(ApiPart, Teardown):
    """`Node.teardown` in another process."""

    if TYPE_CHECKING:  # Only the proxy has these asyncio versions.
        aplan = to_async(Teardown.plan)
        aprogress = to_async(Teardown.progress)


class HostDestruction(ApiPart):
    """The call behind `raftcluster destroy --this-host`."""

    destroy_this_host = CALLS.call(
        "teardown.destroy_this_host",
        ClusterDestruction.destroy_this_host,
        part=attrgetter("destruction"),
    )[0]
