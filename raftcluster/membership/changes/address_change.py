"""Address changes: a node that was started at a new address announces it to the cluster.

The other members may be unable to link with the node, because they dial its old address and may not accept a link from
it. The node therefore also opens mutually authenticated streams to its peers, and the peer that answers proposes the
new address on its behalf.

node.json has `"announce": true` until the cluster has recorded the address from its `"advertise"` field.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial
from ipaddress import ip_address
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import FrameError, RaftclusterError, Rejected, TryAgain
from raftcluster.internal.arguments import is_address
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.membership.changes.address_swap import record_address
from raftcluster.membership.joining.admission import peer_host
from raftcluster.membership.state.audit_trail import attributed
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterView, check_address
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import TlsStream

log = get_logger("raftcluster.cluster")

RETRY_INTERVAL: Final = 1.0
"""Seconds between announcements, until the tables have the new address."""
ANSWER_TIMEOUT: Final = 5.0
"""Timeout in seconds for a peer's answer to an announcement."""
PROPOSE_TIMEOUT: Final = 2.0
"""Timeout in seconds for committing a new address."""
REASON: Final = "it was started at another address"


def listening_for(listen: Address, advertised_host: str) -> Address:
    """Return `listen`, replacing the IPv4 wildcard with the IPv6 one if this host or its name has only IPv6 addresses.

    The name alone does not tell, because Debian maps a host's own name to 127.0.1.1. A host that has both families
    stays on IPv4: members would prefer IPv6, and might then connect from addresses that their names do not have.

    May block on a DNS lookup.
    """
    host, port = listen
    if host != "0.0.0.0":
        return listen
    addresses = sockets.addresses(advertised_host)
    if sockets.has_only_ipv6() or (addresses and all(":" in address for address in addresses)):
        return "::", port
    return listen


def is_wildcard(host: str) -> bool:
    """Return True if `host` is a wildcard address such as 0.0.0.0, which cannot be advertised."""
    return is_address(host) and ip_address(host).is_unspecified


def is_unannounced(node: dict[str, Any], view: ClusterView) -> bool:
    """Return True if `node` (the content of node.json) has a new address that the cluster has not recorded yet."""
    me = view.members.get(node["node_id"])
    return bool(node.get("announce")) and me is not None and (me.host, me.port) != _address(node["advertise"])


def _address(stored: list[Any]) -> Address:
    host, port = stored
    return host, port


class AddressAnnouncer(Background):
    """Announces this node's new address until the cluster records it.

    The thread is started only if `announce` is set in node.json.
    """

    def __init__(
        self, host: Host, directory: DataDirectory, node: dict[str, Any], open_stream: Callable[[str, str], TlsStream]
    ) -> None:
        super().__init__(f"move-{host.name}", is_needed=bool(node.get("announce")), postpone_seconds=RETRY_INTERVAL)
        self._host = host
        self._directory = directory
        self._node = node
        self._open = open_stream

    def _step(self) -> float | None:
        address = [*self._node["advertise"]]
        view = self._host.query("cluster", ClusterView.read)
        me = view.members.get(self._host.id)
        if me is not None and [me.host, me.port] == address:
            self._directory.update_node(announce=False)
            log.info("the cluster has recorded this node's new address %s:%s", *address)
            return None
        self._announce(sorted(set(view.live()) - {self._host.id}), address)
        return RETRY_INTERVAL

    def _announce(self, peers: list[str], address: list[Any]) -> None:
        """Propose the address. If that fails, ask each peer in turn to propose it on this node's behalf."""
        try:
            _propose(self._host, self._host.name, self._host.name, ["address", self._host.id, *address])
            return
        except (Rejected, TryAgain) as error:
            log.error("the new address was refused: %s", error)
        except RaftclusterError as error:
            log.debug("there is no link to a leader: %s", error)
        for peer in peers:
            if self._closed.is_set():
                return
            try:
                with closing(self._open(peer, "join")) as stream:
                    stream.send({"address": address})
                    if stream.receive(ANSWER_TIMEOUT) == {"done": True}:
                        return
            except RaftclusterError as error:
                log.debug("%s has not recorded the new address: %s", peer, error)


def serve_announcement(
    host: Host,
    stream: TlsStream,
    asked: Value,
    on_moved: Callable[[str, Address], None],
    locate: Callable[[Member], Address],
) -> None:
    """Record the address that an authenticated member announces in the message `asked`. Runs on a stream thread.

    `on_moved` is called before the address is proposed, because there may be no quorum without a link to that member.
    `locate` is passed to `record_address`.
    """
    try:
        address = asked.get("address") if isinstance(asked, dict) else None
        if not isinstance(address, list) or [type(part) for part in address] != [str, int]:
            raise FrameError("the message has no valid address", subject=stream.address)
        check_address(*address)
        on_moved(stream.peer, (address[0], address[1]))
        read = partial(host.query, "cluster", ClusterView.read)
        member = read().members.get(stream.peer)
        propose = partial(_propose, host, member.name if member else stream.peer, peer_host(stream))
        record_address(stream.peer, _address(address), read, propose, locate)
        stream.send({"done": True})
    except RaftclusterError as error:
        log.info("the new address of %s was not recorded: %s", stream.label, error)
        stream.close_with({"refused": error.code, "text": error.message, "remedy": error.remedy})


def _propose(host: Host, author: str, origin: str, command: Value) -> None:
    host.propose("cluster", attributed(command, author, origin, REASON), deadline=PROPOSE_TIMEOUT)
