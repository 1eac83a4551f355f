"""`TombstoneSearch` finds out whether the cluster was destroyed while this node was away.

While there is no leader, it asks the hosts of the node's peers for the cluster's tombstone, which is signed and can
therefore come from an untrusted source. A node of another cluster or another product on such a host answers as well
(see `membership.teardown.tombstone.find_tombstone`).
"""

__lazy_modules__ = ["raftcluster.membership.joining.join_protocol"]

from collections.abc import Callable, Iterable
from contextlib import closing
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.membership.joining.join_protocol import public_query
from raftcluster.transport.connect import dial_any_cluster
from raftcluster.transport.handshake import printable
from raftcluster.transport.ports import Address, Peer

log = get_logger("raftcluster.cluster")

INTERVAL_SECONDS: Final = 5.0
"""Seconds between two checks for a leader, and between search rounds. A working cluster elects a leader faster."""


def ask(address: Address, cluster_id: str, origin: str = "") -> bytes | None:
    """Fetch the cluster's tombstone from the host at `address`, unverified. Return None if the host has none.

    Raises `Unavailable`, `LinkRefused` or `FrameError`.
    """
    with closing(dial_any_cluster(address, origin)) as stream:
        answer = public_query(stream, {"tombstone": cluster_id})
    found = answer.get("answer") if isinstance(answer, dict) else None
    return found if isinstance(found, bytes) else None


class TombstoneSearch(Occasional):
    """Asks the node's peers for the cluster's tombstone, on a background thread. May be used from any thread."""

    def __init__(
        self,
        cluster_id: str,
        peers: Callable[[], Iterable[Peer]],
        is_leaderless: Callable[[], bool],
        on_found: Callable[[bytes, str], object],
        own: Callable[[], bytes | None],
        *,
        origin: str = "",
        interval_s: float = INTERVAL_SECONDS,
    ) -> None:
        """Prepare the search.

        Args:
            own: Returns the tombstone in this host's archive, which a crash may have left unprocessed.
            origin: The local address to connect from, which is the one on which this node listens.
            on_found: Called as `on_found(tombstone, source)` to verify the tombstone and act on it. If the tombstone is
                invalid, it raises `RaftclusterError`, and the search continues.
            is_leaderless: Returns whether there is no leader. May raise `RaftclusterError` if the node has stopped.
        """
        # `close` need not wait long, because a connection attempt times out on its own.
        super().__init__("seek", close_seconds=interval_s, first_pause=interval_s, postpone_seconds=interval_s)
        self._was_leaderless = False
        self._cluster_id = cluster_id
        self._peers = peers
        self._own = own
        self._origin = origin
        self._is_leaderless = is_leaderless
        self._on_found = on_found
        self._interval_s = interval_s

    def look(self) -> None:
        """Search for a valid tombstone once: first in this host's archive, then by asking each peer in turn.

        Raises `StorageFailed` if this node cannot read its peers.
        """
        if (data := self._own()) is not None and self._is_valid(data, "this host's archive"):
            return
        for peer in self._peers():
            if self._closed.is_set():
                return
            try:
                data = ask(peer.address, self._cluster_id, self._origin)
            except RaftclusterError as error:
                log.debug("no tombstone from %s: %s", peer.node_id, error)
                continue
            if data is not None and self._is_valid(data, "{}:{}".format(*peer.address)):
                return

    def _is_valid(self, data: bytes, source: str) -> bool:
        try:
            self._on_found(data, source)
        except RaftclusterError as error:
            log.warning("no valid tombstone for this cluster from %s: %s", source, printable(str(error)))
            return False
        return True

    def _step(self) -> float:
        before = self._was_leaderless
        self._was_leaderless = self._is_leaderless()
        if before and self._was_leaderless:
            self.look()
        return self._interval_s
