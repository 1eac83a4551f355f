"""`Node.teardown` in another process. No worker may make these calls."""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.lifecycle.destruction import ClusterDestruction
from raftcluster.node.interface import TeardownInterface

CALLS: Final = CallTable(workers=False)


class RemoteTeardown(ApiPart):
    """`Node.teardown` in another process."""

    plan, aplan = CALLS.call("teardown.plan", TeardownInterface.plan)
    progress, aprogress = CALLS.call("teardown.progress", TeardownInterface.progress)


class HostDestruction(ApiPart):
    """The call behind `raftcluster destroy --this-host`."""

    destroy_this_host = CALLS.call(
        "teardown.destroy_this_host",
        ClusterDestruction.destroy_this_host,
        part=attrgetter("destruction"),
    )[0]
