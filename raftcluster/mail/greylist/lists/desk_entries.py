"""The allow entries that the help desk creates.

They are ordinary sender entries, whose comment lists the networks from which the sender's mail was deferred. Mail from
those networks passes regardless of SPF. If the client is in one of those networks or looks like a mail server, the
entry also matches addresses that differ from the sender's only in a per-message identifier.
"""

from collections.abc import Iterable
from typing import Any, Final

from raftcluster.mail.greylist.envelope.addresses import plain_address, service_of
from raftcluster.mail.greylist.exempt.built_in import suspicion
from raftcluster.mail.greylist.lists.rules import ALLOW, SENDER, ListEntry
from raftcluster.mail.greylist.machine.rules import network_of, to_bytes

_COMMENT: Final = "help desk, for mail from "
_NETWORKS_KEPT: Final = 8
"""Maximum number of networks in a comment."""


def desk_comment(networks: Iterable[str]) -> str:
    """Return the comment for an entry that allows mail from `networks`, which are in order of importance."""
    return _COMMENT + " ".join(list(dict.fromkeys(networks))[:_NETWORKS_KEPT])


def desk_networks(entry: ListEntry) -> list[str]:
    """Return the networks in the comment of a help desk entry, or an empty list for any other entry."""
    if (entry.effect, entry.kind) != (ALLOW, SENDER) or not entry.comment.startswith(_COMMENT):
        return []
    return entry.comment.removeprefix(_COMMENT).split()


class DeskEntries:
    """Index of the help desk's entries by sender. Senders must be passed in normal form."""

    def __init__(self, entries: Iterable[ListEntry]) -> None:
        self._by_service: dict[bytes, list[ListEntry]] = {}
        endings = set()
        for entry in filter(desk_networks, entries):
            sender = to_bytes(entry.pattern)
            self._by_service.setdefault(service_of(plain_address(sender)), []).append(entry)
            endings.add(b".".join(sender.rpartition(b"@")[2].split(b".")[-2:]))
        # The last two labels of each domain. They never vary, so they rule out most senders cheaply.
        self._endings = tuple(endings)

    def may_have(self, ending: bytes) -> bool:
        """Return False if no entry can match a sender with this ending, which is a domain or a whole address."""
        return ending.endswith(self._endings)

    def entries(self, sender: bytes) -> list[ListEntry]:
        """Return the entries for this sender, ignoring any per-message identifier in its address."""
        if not self.may_have(sender):
            return []
        return self._by_service.get(service_of(plain_address(sender)), [])

    def networks(self, sender: bytes) -> list[str]:
        """Return the networks from which the help desk has allowed this sender's mail."""
        return [network for entry in self.entries(sender) for network in desk_networks(entry)]

    def has_client(self, sender: bytes, client: str) -> bool:
        """Return True if the help desk has allowed this sender's mail from the client's network."""
        return any(is_within(client, network) for network in self.networks(sender))

    def find(self, client: str, name: str | None, sender: bytes) -> tuple[Any, ...] | None:
        """Return an entry for the sender, or None.

        An entry applies only if the help desk has allowed this sender's mail from the client's network, or if the
        client looks like a mail server.
        """
        entries = self.entries(sender)
        if entries and (self.has_client(sender, client) or not suspicion(name, client)):
            return entries[0]
        return None


def is_within(client: str, network: str) -> bool:
    """Return True if a client is in a network such as `192.0.2.0/24`. Raises `Rejected` for an invalid client."""
    length = network.rpartition("/")[2]
    if not length.isdecimal():  # An administrator can write any comment.
        return False
    return network_of(client, min(int(length), 32), min(int(length), 128)).decode() == network
