"""A mail as a command for the state machine: its triplet, and the aliases by which related triplets are found."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import Final

from raftcluster.mail.greylist.dns.facts import ConditionalExemption
from raftcluster.mail.greylist.envelope.addresses import plain_sender, recipient_forms, service_of, simple_sender
from raftcluster.mail.greylist.envelope.client_names import must_wait_longer, pool_of
from raftcluster.mail.greylist.machine.aliases import ATTEMPT, CORRESPONDENT, FORMER, SENDER, VOUCHED
from raftcluster.mail.greylist.machine.check import (
    ACCESS_LINE,
    ALIASED,
    CLIENT,
    HASHED,
    HEAD,
    NULL_SENDER,
    REPEATED,
    Mail,
)
from raftcluster.mail.greylist.machine.clients import client_key
from raftcluster.mail.greylist.machine.rules import (
    ANY_NETWORK,
    key_of,
    network_of,
    normal_sender,
    pack_triplet,
)
from raftcluster.mail.greylist.machine.settings import SettingsRevision, Waits

SPF_POOL: Final = b"spf:"
"""A pool from SPF has this prefix in an alias, which keeps it apart from a pool that comes from a host name."""


class CheckRequest:
    """A check as it is submitted. Raises `Rejected` without a recipient, or for a client that is no IP address.

    With an SMTP instance the request id is derived from node, instance and recipient, so that a repetition is the same
    operation. An operation that was answered with newer settings is followed by another one, whose id is derived from
    its own. So a repetition takes the same steps to the same verdict.
    """

    command: bytes
    """The packed check, as `GreylistMachine.apply` takes it."""
    hinted: bool
    """True if the node believes that the client is allowed, so that the command has the flag `CLIENT`."""
    aliases: bytes
    """The packed aliases of the mail. There are none until their feature is enabled."""
    triplet: bytes
    """The packed triplet as a record stores it. It is empty under the setting `privacy`."""
    is_access_line = False
    """True if the client must wait longer, so that the command has the flag `ACCESS_LINE`."""
    is_authentic = False
    """SPF has passed, so the mail may be a correspondent's whatever the client's name. Set only in a repetition."""
    follows_deferral = False
    """The command has the flag `REPEATED`."""
    exemption: ConditionalExemption | None = None
    """Set if the request is submitted only when DNS objects to its exemption."""

    def __init__(
        self,
        node_id: str,
        node: bytes,
        current: SettingsRevision,
        mail: Mail,
        allow: Callable[[bytes], bool] | None = None,
    ) -> None:
        """Make the command for a mail under the settings `current`.

        `node` is the label of `node_id` in records. `allow` tells whether a client network is believed to be allowed.
        """
        self._node = node
        self._allow = allow
        self.mail = mail
        self._must_wait = False
        self.client = mail.client
        self._simple = simple_sender(mail.sender)
        self.sender = self._simple or normal_sender(mail.sender)
        given = mail.recipient
        self._forms = recipient_forms(given if isinstance(given, str) else b"" + given)  # A bytearray has no hash.
        self.recipient = self._forms.normal
        self.instance = mail.instance
        self.id: bytes | None = None
        if mail.instance:
            name = mail.instance.encode("utf-8", "surrogatepass")
            self.id = _derive_id(node_id.encode(), name, self.recipient)
        self.operation = self.id
        """The request id of the next operation."""
        self.renew(current)

    def renew(self, current: SettingsRevision) -> None:
        """Make the command under these settings."""
        self.current = current
        settings = current.settings
        network = network_of(self.client, settings.network4, settings.network6)
        allow = self._allow if current.auto_allow else None
        self.hinted = allow is not None and allow(network)
        if current.former_widths and allow is not None and not self.hinted:
            if allowed := next(filter(allow, self._networks()), None):
                network = allowed
                self.hinted = True
        self.network = network
        rest = self.triplet = pack_triplet(network, self.sender, self.recipient)
        self.key = key_of(rest)
        flags = (0 if self.sender else NULL_SENDER) | (CLIENT if self.hinted else 0)
        if settings.privacy:
            flags = flags | HASHED
            rest = client_key(network)
            self.triplet = b""
        self.aliases = aliases = self._aliases() if current.has_aliases else b""
        if self.is_access_line:
            flags |= ACCESS_LINE
        if aliases or self.is_access_line:
            flags = flags | ALIASED | (REPEATED if self.follows_deferral else 0)
            rest = rest + aliases + len(aliases).to_bytes()
        self.command = HEAD.pack(current.revision, self.key, self._node, flags) + rest

    def prefer_allowed(self, allow: Callable[[bytes], bool]) -> None:
        """Make the command again, and also count as allowed each network for which `allow` returns True."""
        if (known := self._allow) is not None:
            self._allow = lambda network: known(network) or allow(network)
            self.renew(self.current)
            self._allow = known

    def _networks(self) -> list[bytes]:
        """Return the client's networks under the present and the former widths."""
        settings = self.current.settings
        widths = ((settings.network4, settings.network6), *self.current.former_widths)
        return list(dict.fromkeys(network_of(self.client, *each) for each in widths))

    @property
    def waits(self) -> Waits:
        """The times that decide about this client."""
        return self.current.access_line_waits if self.is_access_line else self.current.waits

    @property
    def pool(self) -> str:
        """The domain whose hosts count as one client; empty if only the network does."""
        is_used = self.current.has_aliases and self.current.settings.pools
        return pool_of(self.mail.client_name, self.client) if is_used else ""

    def _aliases(self) -> bytes:
        """Return the packed aliases of the mail.

        They are hashed with their kind and with line feeds, which no address has, so that no alias is the key of a
        triplet by accident.
        """
        mail = self.mail
        settings = self.current.settings
        aliases = self._former_aliases() if self.current.former_widths else b""
        pool = pool_of(mail.client_name, self.client) if mail.client_name else ""
        if not pool and mail.client_name and must_wait_longer(mail.client_name):
            self.is_access_line = True
        # Bots have the name `unknown`, or a generic name. A missing name only means that the caller does not know it.
        may_pass = self.sender and not self._must_wait and (pool or mail.pool or not mail.client_name)
        sender = service = self.sender
        _, recipient, domain, mailbox, has_spellings = self._forms
        if not self._simple:
            sender = plain_sender(mail.sender, sender)
            service = service_of(sender) if may_pass else sender
            has_spellings = has_spellings or sender != self.sender or sender.count(b"xn--") > 0
        if not (may_pass or pool or mail.pool or has_spellings or self.is_authentic):
            return aliases
        clients = [pool.encode() if pool and settings.pools else self.network]
        if mail.pool:
            if settings.pools:
                clients.append(SPF_POOL + mail.pool.encode("utf-8", "replace"))
            if mail.spf_pass:
                aliases += VOUCHED + self.key
        if settings.known_senders == "domain":
            service = service.rpartition(b"@")[2]
        for client in clients:
            if has_spellings or client is not self.network:
                aliases += ATTEMPT + key_of(b"\n".join((ATTEMPT, client, sender, recipient)))
            if may_pass and settings.known_senders != "none":
                aliases += SENDER + key_of(b"\n".join((SENDER, client, service, domain)))
        if (may_pass or self.is_authentic) and settings.correspondents:
            aliases += CORRESPONDENT + key_of(pack_triplet(ANY_NETWORK, sender, mailbox))
        return aliases

    def _former_aliases(self) -> bytes:
        formers = (each for each in self._networks() if each != self.network)
        return b"".join(FORMER + key_of(pack_triplet(each, self.sender, self.recipient)) for each in formers)

    def repeated(self, mail: Mail, *, is_authentic: bool = False) -> CheckRequest:
        """Return the request that follows this one, now that DNS has answered."""
        repetition = copy(self)
        repetition.mail = mail
        repetition.is_authentic = is_authentic
        repetition.follows_deferral = bool(mail.pool) or is_authentic
        repetition.next_operation()
        repetition.id = repetition.operation  # A node that decides alone remembers its answers by this.
        repetition.renew(self.current)
        return repetition

    def next_operation(self) -> None:
        """Derive a new request id, because the check is submitted again with newer settings or an answer from DNS."""
        if self.operation is not None:
            self.operation = _derive_id(self.operation, self.current.revision.to_bytes(8, "big"))

    @property
    def may_be_allowed(self) -> bool:
        """True if the client may pass because it is allowed."""
        return self._allow is not None

    def require_wait(self) -> None:
        """Have the triplet wait even if its client is allowed, or its sender known."""
        self._allow = None
        self._must_wait = True
        self.renew(self.current)


def _derive_id(*parts: bytes) -> bytes:
    packed = b""
    for part in parts:
        packed += len(part).to_bytes(4) + part
    return key_of(packed)
