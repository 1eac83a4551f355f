"""Support for arbiters: voters on hosts without mail, which give two mail servers a third vote.

An arbiter stores everything, because it may be the only survivor that has an acknowledged change. For the same reason,
it can be elected. It then transfers leadership to another voter, so that checks do not wait for a small or distant
machine. However, the arbiter remains the leader as long as the other voters have no link to each other.
"""

from collections.abc import Mapping
from typing import Any, Final

from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import Background
from raftcluster.transport.ports import Links

ARBITER_LOOK_SECONDS: Final = 0.5
"""Interval at which an arbiter checks whether it has become the leader."""
ARBITER_RETRY_SECONDS: Final = 10.0
"""Delay between leadership transfers. A failed transfer holds up checks for an election timeout."""


ARBITER: Final = "arbiter"
"""The field that marks a node as an arbiter, both in node.json and in the hello that it sends to its peers."""


def arbiter_hello(metadata: Mapping[str, Any]) -> dict[str, bool]:
    """Return the part of the hello that identifies an arbiter to its peers. `metadata` is the content of node.json."""
    return {ARBITER: True} if metadata.get(ARBITER) else {}


def arbiters(links: Links, metadata: Mapping[str, Any]) -> set[str]:
    """Return the ids of the arbiters among this node and its linked peers. `metadata` is the content of node.json."""
    found = {peer for peer, link in links.links().items() if link.hello.get(ARBITER)}
    if metadata.get(ARBITER):
        found.add(metadata["node_id"])
    return found


class Arbiter(Background):
    """Hands off leadership as soon as a suitable voter can take it. The thread runs only on an arbiter."""

    def __init__(self, runtime: Runtime, links: Links, metadata: Mapping[str, Any]) -> None:
        super().__init__(
            "arbiter",
            is_needed=bool(metadata.get(ARBITER)),
            first_pause=ARBITER_LOOK_SECONDS,
            postpone_seconds=ARBITER_LOOK_SECONDS,
        )
        self._runtime = runtime
        self._links = links
        self._metadata = metadata

    def _step(self) -> float:
        return ARBITER_RETRY_SECONDS if self._runtime.call(self._transfer) else ARBITER_LOOK_SECONDS

    def _transfer(self, replica: Replica) -> bool:
        """Start a leadership transfer to an up-to-date voter that has a good clock and is not an arbiter.

        Return False if there is no such voter, or if another node is the leader. Also return False if this node
        recently took over because the previous leader could not reach all voters. Runs on the tick thread.
        """
        if replica.leadership.is_bridging:
            return False
        candidates = replica.journal.voters() - arbiters(self._links, self._metadata)
        for peer in sorted(candidates):
            skew_ms = replica.leadership.skews.get(peer, 0.0)
            has_good_clock = abs(skew_ms) <= 1000 * limits.CLOCK_ALARM_SECONDS
            if replica.has_caught_up(peer) and has_good_clock and replica.leadership.transfer(peer):
                return True
        return False
