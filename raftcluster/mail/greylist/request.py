"""A single check with all its parts, for the code that reads its records itself, such as `explain`."""

from raftcluster.mail.greylist.envelope.client_names import pool_of
from raftcluster.mail.greylist.findings import NO_FINDINGS, Findings
from raftcluster.mail.greylist.machine.check import ACCESS_LINE, FLAGS_AT, KEY_AT, Mail, aliases_in
from raftcluster.mail.greylist.machine.rules import normal_recipient, normal_sender, pack_triplet
from raftcluster.mail.greylist.machine.settings import SettingsRevision, Waits
from raftcluster.mail.greylist.packing import Allow, CheckPacker, derive_id


class CheckRequest:
    """A check, ready to be submitted. Raises `Rejected` if the recipient is empty or the client is not an IP address.

    Each resubmission of the mail uses `next_request_id`. A duplicate check therefore takes the same steps and reaches
    the same verdict.
    """

    command: bytes
    """The packed check, as passed to `GreylistMachine.apply`."""
    hinted: bool
    """Whether the node believes that the client is auto-allowed. If so, the command has the `CLIENT` flag."""
    aliases: bytes
    """The mail's packed aliases. Empty until the alias feature is enabled."""
    triplet: bytes
    """The packed triplet as a record stores it. It is empty under the setting `privacy`."""
    is_access_line: bool
    """Whether the client must wait for `access_line_delay`. If so, the command has the `ACCESS_LINE` flag."""

    def __init__(
        self,
        node_id: str,
        node: bytes,
        current: SettingsRevision,
        mail: Mail,
        allow: Allow | None = None,
        findings: Findings = NO_FINDINGS,
    ) -> None:
        """Build the command for a mail under the settings `current`.

        `node` is the label of `node_id` in records.
        """
        self._packer = CheckPacker(node_id, node, current)
        self._allow = None if findings.must_wait else allow
        self.current = current
        self.mail = mail
        self.findings = findings
        self.client = mail.client
        self.sender = normal_sender(mail.sender)
        self.recipient = bytes(normal_recipient(mail.recipient))
        first_id = self._packer.first_request_id(mail)
        self.request_id = findings.request_id or first_id
        """Idempotency key under which the cluster remembers the result. None if the mail has no SMTP instance."""
        self.name = None if first_id is None else (first_id, findings.is_repetition)
        """Cache key for the outcome of a local decision. Unlike `request_id`, it does not change with the settings."""
        self._pack(self._allow)

    def _pack(self, allow: Allow | None) -> None:
        self.network, self.hinted = self._packer.network(self.client, allow)
        # The node may learn of an allowed client at any time, and the command must agree with `network`.
        self.command = self._packer.command(self.mail, self.findings, self.network.__eq__ if self.hinted else None)
        self.key = self.command[KEY_AT]
        self.aliases = aliases_in(self.command)
        self.is_access_line = bool(self.command[FLAGS_AT] & ACCESS_LINE)
        self.triplet = b"" if self.current.settings.privacy else pack_triplet(self.network, self.sender, self.recipient)

    def prefer_allowed(self, allow: Allow) -> None:
        """Rebuild the command, additionally treating each network for which `allow` returns True as allowed.

        Does nothing unless `may_be_allowed` is true.
        """
        if (known := self._allow) is not None:
            self._pack(lambda network: known(network) or allow(network))

    def networks(self) -> list[bytes]:
        """Return the client's networks under the current and the former prefix lengths."""
        return self._packer.networks(self.client)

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

    @property
    def may_be_allowed(self) -> bool:
        """Whether the mail is eligible to pass through client auto-allow."""
        return self._allow is not None


def next_request_id(request_id: bytes | None, current: SettingsRevision) -> bytes | None:
    """Return the request id for resubmitting a check under the settings `current`."""
    return None if request_id is None else derive_id(request_id, current.revision.to_bytes(8, "big"))
