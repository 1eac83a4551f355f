"""Merges the data that this host has brought along with `join --keep-data`. See `lifecycle.keeping_data`."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.extension import Extension
from raftcluster.internal import failpoints
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.merging import Merging
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage.unmerged import is_merging, read_part, remove_part, unmerged_parts

MERGE_SECONDS: Final = 5.0
"""How long `Node.open` waits for the merge. A large greylist takes longer, and must not keep the host from serving."""
AWAITED_PARTS: Final = 4
"""The most parts for which mail waits after a join. They have about 30,000 triplets, and take under a second."""
RETRY_SECONDS: Final = 0.1

log = get_queued_logger("raftcluster.node")


class Merger(Background):
    """A thread that passes each unmerged part to its extension, and ends after the last one.

    It waits for a quorum. Any other failure raises the alarm of a failed thread, and is retried too.
    """

    def __init__(self, root: Path, extensions: Iterable[Extension]) -> None:
        super().__init__("merger", is_needed=is_merging(root))
        self._root = root
        self._extensions = {each.name: each for each in extensions if isinstance(each, Merging)}

    def wait_if_brief(self) -> None:
        """Wait for a small merge, so that the host's senders are not greylisted again."""
        if len(unmerged_parts(self._root)) <= AWAITED_PARTS:
            self.join(MERGE_SECONDS)

    def _step(self) -> float | None:
        for part in unmerged_parts(self._root):
            if self._closed.is_set():
                return None
            name, batches = read_part(part)
            try:
                self._extensions[name].merge(batches)
            except (Unavailable, OutcomeUnknown) as error:
                log.debug("merging %s is postponed: %s", part, error)
                return RETRY_SECONDS
            failpoints.reach("merge.part")
            remove_part(part)
        log.info("the data of this host's former cluster is merged")
        return None
