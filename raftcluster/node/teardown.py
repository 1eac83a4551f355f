"""`node.teardown`, which describes the destruction of the cluster."""

from __future__ import annotations

from raftcluster.codec import Value
from raftcluster.lifecycle.destruction import ClusterDestruction
from raftcluster.node.interface import TeardownInterface


class Teardown(TeardownInterface):
    """Shows what `Node.destroy` would remove, and how far it has come. Available as `node.teardown`."""

    def __init__(self, destruction: ClusterDestruction) -> None:
        self._destruction = destruction

    def plan(self, *, keep_software: bool = False, keep_data: bool = False) -> list[dict[str, Value]]:
        return self._destruction.plan(keep_software=keep_software, keep_data=keep_data)

    def progress(self) -> dict[str, Value]:
        return self._destruction.progress()
