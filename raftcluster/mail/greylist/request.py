"""Builds the state machine command for a mail: its triplet, and the aliases that lead to related triplets."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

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
"""Prefix of an SPF pool in an alias, which distinguishes it from a pool derived from a host name."""


class Findings(NamedTuple):
    """What this node has learned about a mail beyond its envelope. The C extension reads the fields by index."""

    pool: str = ""
    """The domain whose SPF record lists the client. Any host of that domain may retry the mail."""
    must_wait: bool = False
    """Whether the triplet has to wait even if its client is auto-allowed or its sender is known."""
    request_id: bytes | None = None
    """The request id for a resubmitted check, if any. It replaces the id derived from the mail."""
    is_repetition: bool = False
    """Whether the mail already had a verdict, and is being rechecked because DNS has answered."""
    is_vouched: bool = False
    """Whether SPF exempts the rechecked mail, so that its triplet passes."""
    is_authentic: bool = False
    """Whether the rechecked mail passed SPF, and may therefore match a correspondent despite a suspicious name."""
    is_spf_open: bool = False
    """Whether DNS must be queried if the mail is deferred."""


NO_FINDINGS: Final = Findings()


class CheckRequest:
    """A check, ready to be submitted. Raises `Rejected` if the recipient is empty or the client is not an IP address.

    If the mail has an SMTP instance, the request id is derived from the node, the instance and the recipient, so that
    checking the same mail twice is the same operation. Each resubmission of the mail uses `next_request_id`. A
    duplicate check therefore takes the same steps and reaches the same verdict.
    """

    command: bytes
    """The packed check, as passed to `GreylistMachine.apply`."""
    hinted: bool
    """Whether the node believes that the client is auto-allowed. If so, the command has the `CLIENT` flag."""
    aliases: bytes
    """The mail's packed aliases. Empty until the alias feature is enabled."""
    triplet: bytes
    """The packed triplet as a record stores it. It is empty under the setting `privacy`."""
    is_access_line = False
    """Whether the client must wait for `access_line_delay`. If so, the command has the `ACCESS_LINE` flag."""

    def __init__(
        self,
        node_id: str,
        node: bytes,
        current: SettingsRevision,
        mail: Mail,
        allow: Callable[[bytes], bool] | None = None,
        findings: Findings = NO_FINDINGS,
    ) -> None:
        """Build the command for a mail under the settings `current`.

        `node` is the label of `node_id` in records. `allow` reports whether a client network is believed to be
        auto-allowed.
        """
        self._node = node
        self._allow = None if findings.must_wait else allow
        self.current = current
        self.mail = mail
        self.findings = findings
        self.client = mail.client
        self._simple = simple_sender(mail.sender)
        self.sender = self._simple or normal_sender(mail.sender)
        given = mail.recipient
        self._forms = recipient_forms(given if isinstance(given, str) else b"" + given)  # A bytearray is unhashable.
        self.recipient = self._forms.normal
        first_id = None
        if mail.instance:
            first_id = _derive_id(node_id.encode(), mail.instance.encode("utf-8", "surrogatepass"), self.recipient)
        self.request_id = findings.request_id or first_id
        """Idempotency key under which the cluster remembers the result. None if the mail has no SMTP instance."""
        self.name = None if first_id is None else (first_id, findings.is_repetition)
        """Cache key for the outcome of a local decision. Unlike `request_id`, it does not change with the settings."""
        self._pack(self._allow)

    def _pack(self, allow: Callable[[bytes], bool] | None) -> None:
        current = self.current
        settings = current.settings
        network = network_of(self.client, settings.network4, settings.network6)
        self.hinted = False
        if allow is not None and current.auto_allow:
            if allowed := next(filter(allow, self.networks() if current.former_widths else (network,)), None):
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
            findings = self.findings
            follows_deferral = findings.is_repetition and (findings.pool or findings.is_authentic)
            flags = flags | ALIASED | (REPEATED if follows_deferral else 0)
            rest = rest + aliases + len(aliases).to_bytes()
        self.command = HEAD.pack(current.revision, self.key, self._node, flags) + rest

    def prefer_allowed(self, allow: Callable[[bytes], bool]) -> None:
        """Rebuild the command, additionally treating each network for which `allow` returns True as allowed.

        Does nothing unless `may_be_allowed` is true.
        """
        if (known := self._allow) is not None:
            self._pack(lambda network: known(network) or allow(network))

    def networks(self) -> list[bytes]:
        """Return the client's networks under the current and the former prefix lengths."""
        settings = self.current.settings
        widths = ((settings.network4, settings.network6), *self.current.former_widths)
        return list(dict.fromkeys(network_of(self.client, *each) for each in widths))

    @property
    def waits(self) -> Waits:
        """The delay, window and life that apply to this client."""
        return self.current.access_line_waits if self.is_access_line else self.current.waits

    @property
    def pool(self) -> str:
        """The pool that the client's host name belongs to, or empty if it has none or pools are not in use.

        An SPF pool is not reported here, but in `findings.pool`.
        """
        is_used = self.current.has_aliases and self.current.settings.pools
        return pool_of(self.mail.client_name, self.client) if is_used else ""

    def _aliases(self) -> bytes:
        """Return the packed aliases of the mail, and set `is_access_line`.

        For `ATTEMPT` and `SENDER` aliases, the hashed data includes the kind and line feeds, which no address contains,
        so that they cannot accidentally equal a triplet's key. Aliases of the other kinds are the keys of records.
        """
        mail = self.mail
        findings = self.findings
        settings = self.current.settings
        aliases = self._former_aliases() if self.current.former_widths else b""
        pool = pool_of(mail.client_name, self.client) if mail.client_name else ""
        if not pool and mail.client_name and must_wait_longer(mail.client_name):
            self.is_access_line = True
        # Bots have the name `unknown`, or a generic name. A missing name only means that the caller does not know it.
        may_pass = self.sender and not findings.must_wait and (pool or findings.pool or not mail.client_name)
        sender = service = self.sender
        _, recipient, domain, mailbox, has_spellings = self._forms
        if not self._simple:
            sender = plain_sender(mail.sender, sender)
            service = service_of(sender) if may_pass else sender
            has_spellings = has_spellings or sender != self.sender or sender.count(b"xn--") > 0
        if not (may_pass or pool or findings.pool or has_spellings or findings.is_authentic):
            return aliases
        clients = [pool.encode() if pool and settings.pools else self.network]
        if findings.pool:
            if settings.pools:
                clients.append(SPF_POOL + findings.pool.encode("utf-8", "replace"))
            if findings.is_vouched:
                aliases += VOUCHED + self.key
        if settings.known_senders == "domain":
            service = service.rpartition(b"@")[2]
        for client in clients:
            if has_spellings or client is not self.network:
                aliases += ATTEMPT + key_of(b"\n".join((ATTEMPT, client, sender, recipient)))
            if may_pass and settings.known_senders != "none":
                aliases += SENDER + key_of(b"\n".join((SENDER, client, service, domain)))
        if (may_pass or findings.is_authentic) and settings.correspondents:
            aliases += CORRESPONDENT + key_of(pack_triplet(ANY_NETWORK, sender, mailbox))
        return aliases

    def _former_aliases(self) -> bytes:
        formers = (each for each in self.networks() if each != self.network)
        return b"".join(FORMER + key_of(pack_triplet(each, self.sender, self.recipient)) for each in formers)

    @property
    def may_be_allowed(self) -> bool:
        """Whether the mail is eligible to pass through client auto-allow."""
        return self._allow is not None


def next_request_id(request_id: bytes | None, current: SettingsRevision) -> bytes | None:
    """Return the request id for resubmitting a check under the settings `current`."""
    return None if request_id is None else _derive_id(request_id, current.revision.to_bytes(8, "big"))


def _derive_id(*parts: bytes) -> bytes:
    packed = b""
    for part in parts:
        packed += len(part).to_bytes(4) + part
    return key_of(packed)
