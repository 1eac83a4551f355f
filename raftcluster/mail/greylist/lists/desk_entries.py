"""The allow entries that the help desk makes.

They are ordinary entries about a sender, whose comment names the networks that its mail has waited from. Mail from
those networks passes whatever SPF says. Mail servers may also vary the identifier in the address.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from raftcluster.mail.greylist.envelope.addresses import plain_address, service_of
from raftcluster.mail.greylist.exempt.built_in import suspicion
from raftcluster.mail.greylist.lists.rules import ALLOW, SENDER, ListEntry
from raftcluster.mail.greylist.machine.rules import network_of, to_bytes

_COMMENT: Final = "help desk, for mail from "
_NETWORKS_KEPT: Final = 8
"""A comment has room for this many networks."""


def desk_comment(networks: Iterable[str]) -> str:
    """Return the comment of an entry for mail from these networks. The most important one comes first."""
    return _COMMENT + " ".join(list(dict.fromkeys(networks))[:_NETWORKS_KEPT])


def desk_networks(entry: ListEntry) -> list[str]:
    """Return the networks in an entry of the help desk. Any other entry has none."""
    if (entry.effect, entry.kind) != (ALLOW, SENDER) or not entry.comment.startswith(_COMMENT):
        return []
    return entry.comment.removeprefix(_COMMENT).split()


class DeskEntries:
    """Finds the help desk's entries about a sender, which is given in normal form."""

    def __init__(self, entries: Iterable[ListEntry]) -> None:
        self._by_service: dict[bytes, list[ListEntry]] = {}
        endings = set()
        for entry in filter(desk_networks, entries):
            sender = to_bytes(entry.pattern)
            self._by_service.setdefault(service_of(plain_address(sender)), []).append(entry)
            endings.add(b".".join(sender.rpartition(b"@")[2].split(b".")[-2:]))
        self._endings = tuple(endings)
        """The last two labels of each domain. They never vary, so they rule out most senders cheaply."""

    def may_have(self, ending: bytes) -> bool:
        """Return False if there is no entry about any address that ends in this domain."""
        return ending.endswith(self._endings)

    def entries(self, sender: bytes) -> list[ListEntry]:
        """Return the entries about this address, with any identifier in it."""
        if not self.may_have(sender):
            return []
        return self._by_service.get(service_of(plain_address(sender)), [])

    def networks(self, sender: bytes) -> list[str]:
        """Return the networks from which mail of this sender was let through."""
        return [network for entry in self.entries(sender) for network in desk_networks(entry)]

    def has_client(self, sender: bytes, client: str) -> bool:
        """Return True if the client is in one of the sender's `networks`."""
        return any(is_within(client, network) for network in self.networks(sender))

    def find(self, client: str, name: str | None, sender: bytes) -> tuple[Any, ...] | None:
        """Return an entry about the sender, unless the client is a stranger that does not look like a mail server."""
        entries = self.entries(sender)
        if entries and (self.has_client(sender, client) or not suspicion(name, client)):
            return entries[0]
        return None


def is_within(client: str, network: str) -> bool:
    """Say whether a client is in a network such as `192.0.2.0/24`. Raises `Rejected` for an invalid client."""
    length = network.rpartition("/")[2]
    if not length.isdecimal():  # An administrator can write any comment.
        return False
    return network_of(client, min(int(length), 32), min(int(length), 128)).decode() == network
