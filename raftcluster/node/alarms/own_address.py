"""Detects when this host loses the IP address at which the other members connect to it.

An advertised address need not belong to the host, for example behind NAT. An address therefore counts as lost only if
the host once had it.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

from raftcluster.errors import RaftclusterError
from raftcluster.node.alarms.obstacles import LostAddress
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.ports import Address

_FIELD: Final = "own_addresses"
"""The node.json field that lists which of the advertised IP addresses were last found on this host.

The field is left unchanged while the host has none of the advertised addresses.
"""


class OwnAddress:
    """Tracks whether this host still has its advertised address.

    Only one thread at a time calls `look`, but any thread may read `lost`.
    """

    def __init__(self, directory: DataDirectory, metadata: Mapping[str, Any]) -> None:
        """Load the host's last known addresses from `metadata`, the content of node.json."""
        self._directory = directory
        self._known: list[str] = metadata.get(_FIELD, [])
        self.lost: LostAddress | None = None

    def look(self, advertised: Address, peer_hosts: Collection[str]) -> None:
        """Compare the advertised address with this host's addresses. Blocks on DNS and on the disk."""
        host, _ = advertised
        # A host cannot lose a loopback address, which Debian's /etc/hosts gives to the host's own name.
        addresses = [each for each in sockets.addresses(host) if not ip_address(each).is_loopback]
        own = [each for each in addresses if sockets.is_local(each)]
        former = [each for each in addresses if each in self._known]
        if own or not former:
            self.lost = None
        else:
            present = next(filter(None, map(sockets.source, sorted(peer_hosts))), "")
            self.lost = LostAddress(advertised, former[0], present)
        if own and own != self._known:
            with suppress(RaftclusterError):  # The next call retries. Disk errors have their own alarm.
                self._directory.update_node(**{_FIELD: own})
                self._known = own
