"""Stage 2: packs each mail of a batch into a command for the state machine, and assigns its request id.

`CheckRequest` defines the encoding. `CheckPacker` in the C extension produces the same bytes at a fraction of the cost,
for the mails that it understands. It parses IPv4 addresses and most senders itself, and calls `Parts` for everything
else. It caches the results for clients, names and recipients.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import unpack
from typing import NamedTuple

from raftcluster.mail.greylist.dns.nameservers import packed_address
from raftcluster.mail.greylist.envelope.addresses import RecipientForms, plain_sender, recipient_forms, service_of
from raftcluster.mail.greylist.envelope.client_names import depends_on_address, must_wait_longer, pool_of
from raftcluster.mail.greylist.inherited.records import InheritedRecords
from raftcluster.mail.greylist.limits import CHECK_PARTS
from raftcluster.mail.greylist.machine import aliases, check
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.clients import client_key
from raftcluster.mail.greylist.machine.record import node_label
from raftcluster.mail.greylist.machine.rules import ANY_NETWORK, network_of, normal_sender
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.request import NO_FINDINGS, SPF_POOL, CheckRequest, Findings
from raftcluster.mail.greylist.stages.allowed_clients import AllowedClients
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.native import kernel


class Packer:
    """Stage 2, which packs the batches of one node. May be used from any thread."""

    def __init__(self, node_id: str, allowed_clients: AllowedClients, inherited: InheritedRecords) -> None:
        self._node_id = node_id
        self._node = node_label(node_id)
        self._allowed_clients = allowed_clients
        self._inherited = inherited
        # The most recently used settings, and the C extension's packer for them.
        self._latest: tuple[SettingsRevision, CheckPacker] | None = None

    def pack(self, batch: MailBatch) -> None:
        """Fill in the commands, the request ids and the inherited keys of a batch. Never blocks."""
        current = batch.current
        latest = self._latest
        if latest is None or latest[0] is not current:
            latest = self._latest = current, CheckPacker(self._node_id, self._node, Parts(current), Format())
        allow = self._allowed_clients.allow if self._allowed_clients.keys else None
        commands, request_ids = latest[1].pack(batch.mails, batch.findings, allow)
        if not all(commands):
            for at, command in enumerate(commands):
                if command is None:
                    request = self.request_at(batch, at)
                    commands[at] = request.command
                    request_ids[at] = request.request_id
        batch.commands = commands  # type: ignore[assignment]  # None is no longer among them.
        batch.request_ids = request_ids
        if current.settings.inherited:
            batch.inherited_keys = self._inherited.keys(current.settings, batch.mails, batch.findings)

    def request(self, current: SettingsRevision, mail: Mail, findings: Findings = NO_FINDINGS) -> CheckRequest:
        """Return the full `CheckRequest` of a valid mail, for callers that read the records themselves."""
        return CheckRequest(self._node_id, self._node, current, mail, self._allowed_clients.allow, findings)

    def request_at(self, batch: MailBatch, at: int) -> CheckRequest:
        """Return the `CheckRequest` of the mail at index `at` of a batch."""
        return self.request(batch.current, batch.mails[at], batch.findings[at])


class Format(NamedTuple):
    """The constants of the command format, for the C extension."""

    mail: type = Mail
    flags: tuple[int, ...] = (check.NULL_SENDER, check.HASHED, check.CLIENT, check.ALIASED, check.ACCESS_LINE)
    kinds: tuple[bytes, ...] = (aliases.ATTEMPT, aliases.SENDER, aliases.CORRESPONDENT, aliases.FORMER)
    any_network: bytes = ANY_NETWORK
    spf_pool: bytes = SPF_POOL
    client_key: Callable[[bytes], bytes] = client_key
    kept: int = CHECK_PARTS


class Parts:
    """Callbacks through which the C extension normalizes a valid mail's client, name, sender and recipient.

    An instance is valid for one revision of the settings.
    """

    def __init__(self, current: SettingsRevision) -> None:
        self.current = current
        settings = current.settings
        self.widths = ((settings.network4, settings.network6), *current.former_widths)
        """The current (IPv4, IPv6) network prefix lengths, followed by the former ones."""

    def networks(self, client: str) -> bytes:
        """Return the distinct networks of a client under the `widths`, separated by spaces."""
        networks: list[bytes] = []
        for four, six in self.widths:
            network = _ipv6_network(client, six) or network_of(client, four, six)
            if network not in networks:
                networks.append(network)
        return b" ".join(networks)

    def name(self, name: str | None, client: str) -> tuple[bytes, bool, bool]:
        """Return the pool of a client's host name, and two flags.

        The first is True if the name gets the longer delay. The second is True if neither the pool nor the first flag
        depends on the client's address.
        """
        if not name:
            return b"", False, True
        pool = pool_of(name, client)
        return pool.encode(), not pool and must_wait_longer(name), not depends_on_address(name)

    def sender(self, sender: str | bytes) -> tuple[bytes, bytes, bytes]:
        """Return the sender's normal form, its `plain_sender` form, and its `service_of` form."""
        normal = normal_sender(sender)
        plain = plain_sender(sender, normal)
        return normal, plain, service_of(plain)

    def recipient(self, recipient: str | bytes) -> RecipientForms:
        """Return the forms of a recipient."""
        return recipient_forms(recipient)


@kernel
class CheckPacker:
    """The C extension's fast packer for one revision of the settings. May be used from any thread.

    Without the C extension, this class leaves all mails to `CheckRequest`.
    """

    def __init__(self, node_id: str, node: bytes, parts: Parts, constants: Format) -> None:
        """Create a packer. `node` is the label that represents `node_id` in records."""

    def pack(
        self, mails: Sequence[Mail], findings: Sequence[Findings], allow: Callable[[bytes], bool] | None
    ) -> tuple[list[bytes | None], list[bytes | None]]:
        """Return the `command` and the `request_id` of each mail's `CheckRequest`, in two lists.

        Both are None for a mail that is left to the caller. `allow` is None if no client is believed to be allowed.
        """
        return [None] * len(mails), [None] * len(mails)


def _ipv6_network(client: str, prefix: int) -> bytes:
    """Return the same as `network_of` for a typical IPv6 address, at a tenth of the cost.

    This works if the network's trailing zeros are the ones that `::` abbreviates. For any other client the result is
    empty.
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
