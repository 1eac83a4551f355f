"""`node.teardown`, which describes the destruction of the cluster."""

from __future__ import annotations

from raftcluster.codec import Value
from raftcluster.internal.offers import offered
from raftcluster.lifecycle.destruction import ClusterDestruction


class Teardown:
    """Shows what `Node.destroy` would remove, and how far it has come. Available as `node.teardown`."""

    def __init__(self, destruction: ClusterDestruction) -> None:
        self._destruction = destruction

    @offered()
    def plan(self, *, keep_software: bool = False, keep_data: bool = False) -> list[dict[str, Value]]:
        """Return each node's teardown plan, without changing anything.

        Each plan has the keys "node", "node_id", "reached" and "steps", with the steps in order. "actions" has the same
        steps as records, unless the node runs 2.0.

        Like `destroy`, raises `TryAgain` or `StorageFull` if the members are not ready for it.
        """
        return self._destruction.plan(keep_software=keep_software, keep_data=keep_data)

    @offered()
    def progress(self) -> dict[str, Value]:
        """Return the progress of the destruction as a dict.

        Before the decision, the only key is "event_id", and its value is None. "signed", "recorded" and "missing" list
        member names, and "needed" is the number of signatures that the tombstone needs. "tombstone" is the path that
        the tombstone will have. "notes" describe what stays on this host, and what its operator has to do.
        "revision" grows as long as a member makes progress.
        """
        return self._destruction.progress()
