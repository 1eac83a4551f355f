"""Packs lists of usual mail into commands and request ids. A mail is usual if it is valid and nothing may exempt it.

`CheckPacker` is a component of the compiled extension, in `packing.pxi`. There it makes no `CheckRequest`: it reads
IPv4 addresses and most senders itself, and asks the `Screen` once about each other client, name and recipient.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import unpack
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.dns.nameservers import packed_address
from raftcluster.mail.greylist.envelope.addresses import RecipientForms, plain_sender, recipient_forms, service_of
from raftcluster.mail.greylist.envelope.client_names import depends_on_address, must_wait_longer, pool_of
from raftcluster.mail.greylist.exempt.built_in import PROVIDER_NAMES, ROLES
from raftcluster.mail.greylist.lists.index import BLOCK_SHIFT, ListIndex
from raftcluster.mail.greylist.machine import aliases, check
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.clients import client_key
from raftcluster.mail.greylist.machine.rules import ANY_NETWORK, network_of, normal_sender
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.request import SPF_POOL, CheckRequest
from raftcluster.native import kernel

CHECK_PARTS: Final = 32_768
"""The C extension remembers the packed forms of this many clients, and of as many names and recipients."""


class Format(NamedTuple):
    """The constants of a command, for the extension."""

    mail: type = Mail
    flags: tuple[int, ...] = (check.NULL_SENDER, check.HASHED, check.CLIENT, check.ALIASED, check.ACCESS_LINE)
    kinds: tuple[bytes, ...] = (aliases.ATTEMPT, aliases.SENDER, aliases.CORRESPONDENT)
    any_network: bytes = ANY_NETWORK
    spf_pool: bytes = SPF_POOL
    client_key: Callable[[bytes], bytes] = client_key
    block_shift: int = BLOCK_SHIFT
    kept: int = CHECK_PARTS


class Screen:
    """Works out the parts of mails under one revision of the settings and of the lists.

    A part is None if it makes its mail unusual.
    """

    def __init__(self, current: SettingsRevision, index: ListIndex) -> None:
        self.current = current
        self.index = index

    def network(self, client: str) -> bytes | None:
        """Return the network of a client."""
        settings = self.current.settings
        try:
            network = _ipv6_network(client, settings.network6) or network_of(
                client, settings.network4, settings.network6
            )
            return None if self.index.has_client(client) else network
        except Rejected:
            return None

    def name(self, name: str | None, client: str) -> tuple[bytes, bool, bool] | None:
        """Return a name's pool, whether it must wait longer, and whether both are independent of the address."""
        if _is_provider(name) or self.index.has_name(name):
            return None
        if not name:
            return b"", False, True
        pool = pool_of(name, client)
        return pool.encode(), not pool and must_wait_longer(name), not depends_on_address(name)

    def sender(self, sender: str | bytes) -> tuple[bytes, bytes, bytes] | None:
        """Return the sender's normal form, its `plain_sender` form, and its `service_of` form."""
        normal = normal_sender(sender)
        if self.index.has_sender(normal):
            return None
        plain = plain_sender(sender, normal)
        return normal, plain, service_of(plain)

    def recipient(self, recipient: str | bytes) -> RecipientForms | None:
        """Return the forms of a recipient."""
        if not recipient:
            return None
        forms = recipient_forms(recipient)
        return None if forms.normal.startswith(ROLES) or self.index.has_recipient(forms.normal) else forms

    def is_usual(self, request: CheckRequest) -> bool:
        """Return True if nothing about the client, its name or the addresses may exempt a request."""
        name = request.mail.client_name
        if request.recipient.startswith(ROLES) or _is_provider(name):
            return False
        query = (request.client, name, request.sender, request.recipient)
        return self.index.empty or not self.index.rule(query, opted_in_only=False).rule


@kernel
class CheckPacker:
    """Packs mails into commands, under settings that have no former network widths. Any thread may call it."""

    def __init__(self, node_id: str, node: bytes, screen: Screen, constants: Format) -> None:
        """`node` is the label of `node_id` in records."""
        self._node_id = node_id
        self._node = node
        self._screen = screen

    def pack(
        self, mails: Sequence[Mail], pools: Sequence[str | None], allow: Callable[[bytes], bool] | None
    ) -> tuple[list[bytes | None], list[bytes | None]]:
        """Return the `command` and the `id` of each mail's `CheckRequest`, in two lists.

        Both are None for a mail that is left to the caller.

        `pools` are those of SPF. `allow` is None if no client is believed to be allowed.
        """
        requests = [self._request(mail, pool, allow) for mail, pool in zip(mails, pools, strict=True)]
        commands = [None if each is None else each.command for each in requests]
        return commands, [None if each is None else each.id for each in requests]

    def _request(self, mail: Mail, pool: str | None, allow: Callable[[bytes], bool] | None) -> CheckRequest | None:
        if type(mail) is not Mail or mail.authenticated or mail.spf_pass or mail.pool:
            return None
        try:
            mail = mail._replace(pool=pool) if pool else mail
            request = CheckRequest(self._node_id, self._node, self._screen.current, mail, allow)
            return request if self._screen.is_usual(request) else None
        except (Rejected, TypeError, AttributeError):
            return None


def _ipv6_network(client: str, prefix: int) -> bytes:
    """Return the same as `network_of` for a usual IPv6 address, at a tenth of the cost.

    This works if the network's last zeros are those that `::` stands for. For any other client the result is empty.
    """
    try:
        number = int.from_bytes(packed_address(client)) >> 64
    except (OSError, ValueError):
        return b""
    if prefix > 64 or not (number := number >> 64 - prefix << 64 - prefix) >> 48:
        return b""
    groups = b"%x:%x:%x:%x" % unpack(">4H", number.to_bytes(8))
    while groups.endswith(b":0"):
        groups = groups[:-2]
    return b"%s::/%d" % (groups, prefix)


def _is_provider(name: str | None) -> bool:
    return bool(name and name.lower().endswith(PROVIDER_NAMES))
