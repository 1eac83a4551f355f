"""Merges the data that this host has brought along with `join --keep-data`. See `lifecycle.keeping_data`."""

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.internal import failpoints
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.merging import Merging
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage.unmerged import read_part, remove_part, unmerged_parts

MERGE_SECONDS: Final = 5.0
"""How long `Node.open` waits for the merge. A large greylist takes longer, and must not keep the host from serving."""
AWAITED_PARTS: Final = 4
"""The most parts for which mail waits after a join. They have about 30,000 triplets, and take under a second."""
RETRY_SECONDS: Final = 0.1
LONGEST_RETRY_SECONDS: Final = 5.0
"""The pause grows with the wait, which may last until the cluster's other members are upgraded."""

log = get_queued_logger("raftcluster.node")


class Merger(Background):
    """A thread that passes each unmerged part of some kinds of data to its `Merging`, and ends after the last one.

    It waits until the cluster can take the part, and the node reports a long wait as the alarm `unmerged`. Any other
    failure raises the alarm of a failed thread, and is retried too.
    """

    def __init__(
        self, root: Path, mergings: Iterable[object], has_data: Callable[[], bool], thread: str = "merger"
    ) -> None:
        self._root = root
        self._has_data = has_data
        self._mergings = {each.name: each for each in mergings if isinstance(each, Merging)}
        self._began = time.monotonic()
        self.delay = ""
        """Says what waits and why, once the merge has been postponed for longer than `MERGE_SECONDS`."""
        super().__init__(thread, is_needed=bool(unmerged_parts(root, self._mergings)))

    def wait_if_brief(self) -> None:
        """Wait for a small merge, so that the host's senders are not greylisted again."""
        if len(unmerged_parts(self._root, self._mergings)) <= AWAITED_PARTS:
            self.join(MERGE_SECONDS)

    def _step(self) -> float | None:
        for part in unmerged_parts(self._root, self._mergings):
            if self._closed.is_set():
                return None
            name, batches = read_part(part)
            try:
                self._mergings[name].merge(batches)
            except (Unavailable, OutcomeUnknown) as error:
                return self._postpone(name, error.message)
            failpoints.reach("merge.part")
            remove_part(part)
            self._began = time.monotonic()
            self.delay = ""
        log.info("the data of this host's former cluster is merged: %s", ", ".join(self._mergings))
        return None

    def _postpone(self, name: str, reason: str) -> float:
        if not self._has_data():  # The first catch-up is part of every join, and has an alarm of its own.
            self._began = time.monotonic()
            return RETRY_SECONDS
        waited = time.monotonic() - self._began
        if waited > MERGE_SECONDS:
            self.delay = f"the data that this host has brought for {name} waits to be merged: {reason}"
        return min(max(RETRY_SECONDS, waited / 20), LONGEST_RETRY_SECONDS)
