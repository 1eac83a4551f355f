"""The quarantine's API: `node.quarantine`.

A release claims the recipient for a limited time, delivers, and commits the outcome. DESIGN.md says how often a message
can arrive, and why it cannot go to another address. The kinds of `Rejected` that are raised here are in `machine`.
"""

from __future__ import annotations

import hashlib
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, BinaryIO, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config import limits as config_limits
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits as core_limits
from raftcluster.internal.arguments import to_count, to_seconds
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.limits import MIB
from raftcluster.internal.machine_parts import by_code, check_text, milliseconds
from raftcluster.internal.request_ids import draws_one_id, exempt_from_once, outside_once
from raftcluster.internal.waiting.aio import twin
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.features import UPKEEP
from raftcluster.mail.quarantine.headers import read_headers
from raftcluster.mail.quarantine.machine import (
    BATCH_MESSAGES,
    ID_BYTES,
    KINDS,
    NAME,
    Claimed,
    ClaimLost,
    Content,
    DeliveryFailed,
    HeldMessage,
    QuarantineFull,
    Release,
    Tampered,
    UnknownMessage,
    check_claimable,
    check_key,
    read_message,
    read_page,
    read_release,
    read_releases,
    read_usage,
)
from raftcluster.mail.quarantine.matching import original_address, to_terms
from raftcluster.mail.quarantine.reading import END, skip_earlier
from raftcluster.mail.quarantine.room import cluster_remedy
from raftcluster.mail.quarantine.search import FoundMessage, Search, SearchPage, describe
from raftcluster.mail.quarantine.selection import AddressPattern, ReleaseOutcome, SelectionPage, read_selected
from raftcluster.mail.quarantine.settings import (
    DEFAULT_RETENTION,
    QuarantineSettings,
    check_changes,
    default_settings,
    read_settings,
)
from raftcluster.mail.quarantine.verdict import read_verdict

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.alone import AloneReleases
    from raftcluster.mail.quarantine.index import SearchIndex

QUARANTINE_SECONDS: Final = float(DEFAULT_RETENTION)
"""A message with this lifetime, the default one, is held for the retention of the settings."""
QUARANTINE_READ_SECONDS: Final = 60.0
"""A release may take this long to read the message before it claims it. The command line gives up after 120 s."""
QUARANTINE_PAGE: Final = 100
"""A page of the list has at most this many messages."""
QUARANTINE_PAGE_BYTES: Final = 1 * MIB
"""A page of the list ends at this size, so that it fits a frame."""

assert config_limits.CONFIG_VALUE_BYTES + limits.QUARANTINE_ENVELOPE_BYTES < core_limits.WORKER_FRAME_BYTES, (
    "The largest call fits a frame."
)
assert QUARANTINE_PAGE_BYTES + limits.QUARANTINE_ENVELOPE_BYTES < core_limits.FRAME_BYTES, "A page fits a frame."


Deliver = Callable[[Envelope, Recipient, bytes, Callable[[], float]], str]
"""A function that delivers a message to one recipient, and returns the server's answer.

It gets the envelope, the recipient, the message, and a function that returns the seconds left. It is called once per
claim, on the caller's thread. It raises `DeliveryFailed` when the message was certainly not accepted, and
`OutcomeUnknown` when it may have been. It must not complete the transaction once no seconds are left, because another
node may be delivering the message then.
"""

log = logging.getLogger("raftcluster.quarantine")

OpenMessage = Callable[[str], BinaryIO]
"""A function that opens the message which the product keeps under a reference, or raises `OSError`.

The file has the bytes of DATA, without the doubling of dots.
"""

QUORUM_SECONDS: Final = 3.0
"""`release_alone` waits this long for a quorum, which outlasts an election."""
RETRY_SECONDS: Final = 0.2
_TIME_BYTES: Final = 6


class MessageSummary(NamedTuple):
    """A message in a list. Times are cluster time in milliseconds."""

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    first: bytes
    """The first recipient's address; in a search, of the first one that was found."""
    recipients: int
    delivered: int
    """The number of recipients that have it."""
    size: int
    reason: str


class Listing(NamedTuple):
    """A page of the list, in the order of capture."""

    messages: list[MessageSummary]
    next: str
    """The id after which the next page begins; empty at the end."""


class RecipientState(NamedTuple):
    """A recipient as captured, and the release to it: see `Release`."""

    number: int
    address: bytes
    orcpt: str
    notify: str
    state: str
    node: str
    author: str
    since: int
    until: int
    claims: int
    deliveries: int
    detail: str


class Details(NamedTuple):
    """Everything about one message. Times are cluster time in milliseconds."""

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    ret: str
    envid: str
    smtputf8: bool
    size: int
    digest: bytes
    reference: str
    reason: str
    intact: bool | None
    """True when the seal fits; None where no key is attached."""
    recipients: list[RecipientState]


class Discarded(NamedTuple):
    """The outcome of `Quarantine.discard_many`."""

    messages: int
    """The number of messages that were discarded."""
    claimed: list[str]
    """The ids of the messages that stay, because they are being released."""


class Quarantine:
    """The messages that are held back, and their release to each recipient. A node has it as `node.quarantine`.

    The program keeps the messages, and the cluster keeps their envelopes as the SMTP connection gave them. A released
    message goes to a recipient that a server accepted in RCPT, whatever its header says: after `capture`, a recipient
    is only a number.

        node.quarantine.attach(key, open_message, SmtpDelivery(connect))  # Do this once on each node.

        envelope = Envelope("a@example.net")                              # The client has sent MAIL.
        envelope.rcpt("b@example.org")                                    # A RCPT was accepted.
        digest = hashlib.sha256(message).digest()                         # The client has sent DATA.
        id = node.quarantine.capture(envelope, digest=digest, size=len(message), reference="2f/17")

        node.quarantine.release(id, 1)                                    # Any node can do this.

    A change raises `Unavailable` if it was not made, and `OutcomeUnknown` if it may have been. Any thread may call the
    methods, but a node's callback must not, because they wait.
    """

    def __init__(
        self,
        host: Host,
        enable_feature: Callable[[str], None] = lambda name: None,
        alone: AloneReleases | None = None,
    ) -> None:
        self._host = host
        self._alone = alone
        self._enable_feature = enable_feature
        self._keys: list[bytes] = []
        self._open: OpenMessage | None = None
        self.index: SearchIndex | None = None
        """The index that speeds up `search`. A node that keeps the messages itself sets it."""
        self.delivery_for: Callable[[str], Deliver] | None = None
        """Chooses the delivery by the host that has held a message. A node that keeps the messages itself sets it."""
        self._deliver: Deliver | None = None
        self._closed = threading.Event()

    def attach(
        self,
        key: bytes | Sequence[bytes],
        open_message: OpenMessage | None = None,
        deliver: Deliver | None = None,
    ) -> None:
        """Set the key that seals and checks envelopes, and the functions that read and deliver messages.

        A node that only captures needs the key alone.

        Args:
            key: A secret of at least 32 bytes, which never leaves this process. Of several keys the first one seals and
                all are accepted, so that a key can be replaced.
            open_message: It is called with a message's `reference`, and returns the message as an open binary file.
            deliver: It sends a message to one recipient. This is usually an `SmtpDelivery`.

        Raises:
            Rejected: A key is too short.
        """
        keys = [key] if isinstance(key, bytes) else list(key)
        for each in keys or [b""]:
            check_key(each)
        self._keys, self._open, self._deliver = keys, open_message, deliver
        self.delivery_for = None

    def new_id(self) -> str:
        """Return an id for a `capture` that may be repeated. It cannot be guessed, and later ids are greater."""
        now = self._host.query(NAME, lambda tables, now: now)
        return (now.to_bytes(_TIME_BYTES, "big") + os.urandom(ID_BYTES - _TIME_BYTES)).hex()

    anew_id = twin(new_id)

    def capture(
        self,
        envelope: Envelope,
        *,
        digest: bytes,
        size: int,
        reference: str,
        reason: str = "",
        lifetime: float = QUARANTINE_SECONDS,
        id: str | None = None,
        deadline: float = core_limits.CALL_SECONDS,
    ) -> str:
        """Hold a message: store its envelope in the cluster, while the program keeps the message itself.

        Args:
            envelope: The sender and the accepted recipients.
            digest: The SHA-256 of the message.
            size: The length of the message in bytes.
            reference: The text by which `open_message` finds the message.
            reason: Why the message is held, in words for people.
            lifetime: The seconds for which the message is held, up to a year. With the default, it is held for the
                `retention` of the settings.
            id: An id from `new_id`. A capture that is repeated with the same id is kept once.
            deadline: The longest wait in seconds.

        Returns:
            The id of the message.

        Raises:
            QuarantineFull: There is no room. Answer the SMTP client with 451, so that it keeps the message.
            Rejected: No key is attached, the envelope has no recipient, or an argument is invalid.
        """
        if not self._keys:
            raise Rejected("there is no key to seal it with", subject="key", remedy="call `quarantine.attach` first")
        ident = self.new_id() if id is None else id
        about = (digest, size, reference, reason, milliseconds(lifetime), self._host.name)
        content = Content(_ident(ident), envelope.values(), *about)
        content.check()
        seal = content.seal(self._keys[0])
        try:
            # The message's id makes a repetition harmless. A repeated request id would get the stored refusal again.
            with outside_once():
                self._propose(["capture", *content, seal], deadline=deadline)
        except QuarantineFull as error:
            error.remedy = cluster_remedy(self.settings())
            raise
        return ident

    acapture = twin(capture)

    def list(
        self,
        after: str = "",
        limit: int = QUARANTINE_PAGE,
        *,
        sender: str = "",
        recipient: str = "",
        address: str = "",
        since: float = 0.0,
        consistency: Consistency = "local",
    ) -> Listing:
        """Return a page of the held messages, in the order of their capture.

        A search looks for a part of an address, and ignores case. A page of a search may be empty before the end.

        Args:
            after: The `next` of the previous page. By default the list begins with the oldest message.
            limit: The most messages on the page, up to 100.
            sender: Search for this in the sender.
            recipient: Search for this in the recipients, including the original ones of ORCPT.
            address: Search for this in both the sender and the recipients.
            since: Messages that were captured earlier are left out. The time is in seconds since the epoch.
            consistency: How current the list must be.

        Returns:
            The page's `messages`, and in `next` the id after which the next page begins. That is empty at the end.
        """
        start = _ident(after) if after else b""
        limit = max(1, min(to_count(limit, "limit"), QUARANTINE_PAGE))

        def read(tables: ReadTables, now: int) -> tuple[Sequence[HeldMessage], bytes]:
            position, is_reached = skip_earlier(tables, start, since * 1000) if since else (start, True)
            return read_page(tables, now, position, limit, QUARANTINE_PAGE_BYTES) if is_reached else ([], position)

        found, last = self._host.query(NAME, read, consistency=consistency)
        summaries = (_summary(each, sender, recipient, address) for each in found if each.captured >= since * 1000)
        return Listing([each for each in summaries if each], last.hex())

    alist = twin(list)  # noqa: A003

    def search(
        self,
        cursor: str = "",
        limit: int = QUARANTINE_PAGE,
        *,
        sender: str = "",
        recipient: str = "",
        address: str = "",
        subject: str = "",
        since: float = 0.0,
        before: float | None = None,
        exact: bool = False,
        consistency: Consistency = "local",
    ) -> SearchPage:
        """Return a page of the held messages that fit all given terms, with the newest first.

        A term is a part of the text, in any case. An address is also found without its extension (`+shop`), as it was
        before SRS or BATV rewrote it, and by both spellings of an international domain.

        A call returns after about a second, so a page may be short or empty before the end. Nothing was found only
        when `next` is empty, and no page has counted a message as `unread`.

        Args:
            cursor: The `next` of the previous page. By default the search begins with the newest message.
            limit: The most messages on the page, up to 100.
            sender: Search for this in the sender of the envelope, and in the From header with its name.
            recipient: Search for this in the recipients, including the original ones of ORCPT.
            address: Search for this wherever `sender` and `recipient` do.
            subject: Search for this in the subject.
            since: Messages that were captured earlier are left out. The time is in seconds since the epoch.
            before: Messages that were captured at this time or later are left out.
            exact: If true, `sender`, `recipient` and `address` are whole addresses, so that `ann@example.org` does not
                find `joann@example.org`.
            consistency: How current the result must be.

        Returns:
            The page's `messages`, the cursor `next`, the `progress` from 0 to 1, and in `unread` the number of
            messages that may fit, but whose header this host cannot read.

        Raises:
            Rejected: An argument is invalid.
        """
        terms = to_terms(sender, recipient, address, subject, since, before, exact)
        limit = max(1, min(to_count(limit, "limit"), QUARANTINE_PAGE))
        search = Search(self._host, self._open_here(), self.index, terms)
        return search.page(_ident(cursor) if cursor else END, limit, consistency)

    asearch = twin(search)

    def describe(self, id: str) -> FoundMessage:
        """Return one message as `search` does: with its From header, its subject, and why it is held.

        Args:
            id: The id of the message.

        Raises:
            UnknownMessage: The quarantine holds no such message.
        """
        message = self._host.query(NAME, lambda tables, now: read_message(tables, now, _ident(id)))
        return describe(message, self._open_here())

    adescribe = twin(describe)

    def is_malware(self, id: str) -> bool:
        """Say whether a filter calls a message malware, by the whole header of the message as it was captured.

        A field that says "clean" never outweighs one that says "infected", because the sender may have written it.

        Args:
            id: The id of the message.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            DeliveryFailed: The message cannot be read.
            Unavailable: Neither this host nor a member that answers has the message.
            Tampered: The message differs from what was captured.
            Rejected: No `open_message` is attached.
        """
        if self._open is None:
            raise self._not_attached()
        message = self._host.query(NAME, lambda tables, now: read_message(tables, now, _ident(id)))
        return read_verdict(_read_body(self._open, message.content)).malware

    ais_malware = twin(is_malware)

    def show(self, id: str, *, consistency: Consistency = "local") -> Details:
        """Return everything that the cluster knows about a message, including the state of each recipient.

        Args:
            id: The id of the message.
            consistency: How current the result must be.

        Raises:
            UnknownMessage: The quarantine holds no such message.
        """
        ident = _ident(id)

        def read(tables: ReadTables, now: int) -> tuple[HeldMessage, list[Release]]:
            message = read_message(tables, now, ident)
            return message, read_releases(tables, message)

        message, releases = self._host.query(NAME, read, consistency=consistency)
        if self._alone is not None:
            releases = [self._alone.with_notes(ident, each) for each in releases]
        content, envelope = message.content, message.envelope
        return Details(
            id,
            message.captured,
            message.expires,
            content.node,
            envelope.sender,
            envelope.ret,
            envelope.envid,
            envelope.smtputf8,
            content.size,
            content.digest,
            content.reference,
            content.reason,
            content.is_sealed(message.seal, self._keys) if self._keys else None,
            [_recipient_state(*each) for each in zip(envelope.recipients, releases, strict=True)],
        )

    ashow = twin(show)

    def headers(self, id: str) -> Sequence[tuple[str, str]]:
        """Return the decoded fields of a message's header, as pairs of name and value.

        The sender has written them, so escape them before you show them.

        Args:
            id: The id of the message.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            DeliveryFailed: The message cannot be read.
            Tampered: The message differs from what was captured.
            Rejected: No `open_message` is attached.
        """
        if self._open is None:
            raise self._not_attached()
        message = self._host.query(NAME, lambda tables, now: read_message(tables, now, _ident(id)))
        return read_headers(_read_body(self._open, message.content))

    aheaders = twin(headers)

    @draws_one_id
    def export(self, id: str, *, author: str = "", deadline: float = core_limits.CALL_SECONDS) -> bytes:
        """Return a message as it was captured, once the audit trail has recorded who reads it.

        The first use enables the feature `raftcluster.quarantine-upkeep`.

        Args:
            id: The id of the message.
            author: Who reads the message, for the audit trail.
            deadline: The longest wait for the audit trail, in seconds.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            DeliveryFailed: The message cannot be read.
            Tampered: The record or the message differs from what was captured.
            Rejected: No `open_message` is attached, or a member's version lacks the feature.
            Unavailable: The cluster cannot record the act, so the message is not given.
        """
        if self._open is None:
            raise self._not_attached()
        ident = _ident(id)
        message = self._host.query(
            NAME, lambda tables, now: read_message(tables, now, ident), consistency="linearizable", deadline=deadline
        )
        self._check_seal(message)
        body = _read_body(self._open, message.content)
        self._enable_feature(UPKEEP)
        self._propose(["export", ident, author, self._host.name], deadline=deadline)
        return body

    aexport = twin(export)

    def usage(self, *, consistency: Consistency = "local") -> dict[str, int]:
        """Return how full the quarantine is.

        Args:
            consistency: How current the result must be.

        Returns:
            A dict with the number of `messages` and the `bytes` of their envelopes, and with `messages_limit` and
            `bytes_limit`.
        """
        messages, size = self._host.query(NAME, lambda tables, _: read_usage(tables), consistency=consistency)
        settings = self.settings()
        return {
            "messages": messages,
            "bytes": size,
            "messages_limit": settings.messages,
            "bytes_limit": settings.envelope_bytes,
        }

    ausage = twin(usage)

    def settings(self, *, consistency: Consistency = "local") -> QuarantineSettings:
        """Return the settings: `retention` in seconds, the limit of `messages`, and `when_full`.

        Args:
            consistency: How current the result must be.
        """
        return self._host.query(NAME, lambda tables, _: read_settings(tables), consistency=consistency)

    asettings = twin(settings)

    def settings_after(self, changes: Mapping[str, Value]) -> QuarantineSettings:
        """Return the settings that `configure` would make, without changing anything.

        Args:
            changes: The new values by name, as for `configure`.

        Raises:
            Rejected: A name or a value is invalid.
        """
        defaults = default_settings()._asdict()
        values = {name: defaults[name] if value is None else value for name, value in _to_changes(changes).items()}
        return self.settings(consistency="linearizable")._replace(**values)

    asettings_after = twin(settings_after)

    @draws_one_id
    def configure(
        self,
        changes: Mapping[str, Value],
        *,
        author: str = "",
        reason: str = "",
        deadline: float = core_limits.CALL_SECONDS,
    ) -> None:
        """Change settings in the whole cluster.

        A new `retention` also holds for the messages that are held already, so a shorter one removes the older of them.

        Args:
            changes: The new values by name. `retention` takes seconds or a text such as `14d`, from an hour to a year.
                `messages` takes up to a million. `when_full` takes `wait` or `evict`. None restores a default.
            author: Who makes the change, for the audit trail.
            reason: Why it is made, for the audit trail.
            deadline: The longest wait in seconds.

        Raises:
            Rejected: A name or a value is invalid, or a member's version has no settings yet (code `feature-missing`).
        """
        changes = _to_changes(changes)  # The feature stays enabled, so an invalid change is rejected before.
        self._enable_feature(UPKEEP)
        self._propose(["settings", changes, author, self._host.name, reason], deadline=deadline)

    aconfigure = twin(configure)

    @draws_one_id
    def release(
        self,
        id: str,
        number: int,
        *,
        author: str = "",
        again: bool = False,
        claim: float = limits.QUARANTINE_CLAIM_SECONDS,
        deadline: float = core_limits.CALL_SECONDS,
    ) -> RecipientState:
        """Deliver a held message to one of its recipients.

        The node claims the recipient, delivers the message, and then proposes the outcome until it is committed or the
        claim ends. Of two releases at once, only one delivers. But if a node crashes between the server's answer and
        that commit, a later release delivers a second time.

        Args:
            id: The id of the message.
            number: The recipient, counted from 1 in the order of RCPT.
            author: Who releases the message, for the audit trail.
            again: Also deliver to a recipient that counts as having the message, as after a bounce. The first such
                delivery enables the feature `raftcluster.quarantine-upkeep`.
            claim: The seconds for which other nodes are kept from trying, should this one crash. No delivery is
                completed after that.
            deadline: The longest wait for the claim, in seconds.

        Returns:
            The new state of the recipient.

        Raises:
            OutcomeUnknown: The claim or the delivery may have happened, and the text says which. After any other error,
                this call has delivered nothing.
            UnknownMessage: The quarantine holds no such message.
            NoSuchRecipient: The message has no recipient of this number.
            Tampered: The record or the message differs from what was captured.
            Claimed: Another caller is delivering the message to this recipient.
            AlreadyDelivered: The server has accepted the message for this recipient already. With `again`, another
                release has delivered it during this call.
            DeliveryFailed: The message could not be read or sent. It may be released again.
            Unavailable: The cluster or the message's store did not answer in time.
        """
        with exempt_from_once():
            return self._release(id, number, author, again, claim, deadline)

    def _release(self, id: str, number: int, author: str, again: bool, claim: float, deadline: float) -> RecipientState:
        if self._open is None or self._deliver is None:
            raise self._not_attached()
        ident = _ident(id)

        def read(tables: ReadTables, now: int) -> tuple[HeldMessage, Release]:
            message = read_message(tables, now, ident)
            last = read_release(tables, message, number)
            if not (again and last.state == "delivered"):
                check_claimable(message, last, now)
            return message, last

        try:
            message, last = self._host.query(NAME, read, consistency="linearizable", deadline=deadline)
        except Unavailable as error:
            raise self._advising_alone(error, id, str(number)) from error
        self._check_seal(message)
        with self._alone.ordinary(ident, number) if self._alone else nullcontext():
            return self._claim_and_deliver(message, last, author, claim, deadline)

    def _claim_and_deliver(
        self, message: HeldMessage, last: Release, author: str, claim: float, deadline: float
    ) -> RecipientState:
        assert self._open is not None
        deliver = self._delivery_of(message)
        ident = message.content.id
        number = last.number
        arguments: Sequence[Value] = [ident, number, self._host.id, self._host.name, author, milliseconds(claim)]
        command = ["claim", *arguments]
        if last.state == "delivered":
            self._enable_feature(UPKEEP)
            command = ["claim-again", *arguments, last.token]
        begin = _boot_seconds()
        recipient, body = message.envelope.recipients[number - 1], _read_body(self._open, message.content)
        if (seconds := _boot_seconds() - begin) > QUARANTINE_READ_SECONDS:
            text = f"nothing was delivered: reading the message took {seconds:.0f} s, and the caller may have left"
            raise Unavailable(text, subject=ident.hex(), remedy="see to its store, and release it again")
        end = _boot_seconds() + claim * core_limits.LEASE_BELIEF  # before another node can claim it: see DESIGN.md
        token = self._claim(command, deadline)
        try:
            said = deliver(message.envelope, recipient, body, lambda: end - _boot_seconds())
        except DeliveryFailed as error:
            self._finish([ident, number, token, False, cut(error.message), author, self._host.name], end)
            raise
        if not self._finish([ident, number, token, True, cut(said), author, self._host.name], end):
            log.warning("message %s, recipient %d: delivered here, and by another claim as well", ident.hex(), number)
        release = self._host.query(
            NAME, lambda tables, now: read_release(tables, read_message(tables, now, ident), number)
        )
        return _recipient_state(recipient, release)

    arelease = twin(release)

    @draws_one_id
    def release_alone(self, id: str, number: int, *, author: str = "", again: bool = False) -> RecipientState:
        """Deliver a held message to one of its recipients, even if the cluster has no quorum.

        With a quorum this is `release`. Without one, the node notes the release on its own disk, and records it in the
        cluster and the audit trail once there is a quorum again. Until then no other node knows of it, so a release
        there delivers the message a second time. Nor does this node know what others have done since it was cut off.

        Args:
            id: The id of the message.
            number: The recipient, counted from 1 in the order of RCPT.
            author: Who releases the message, for the audit trail.
            again: Also deliver to a recipient that has the message, or may have it.

        Returns:
            The new state of the recipient, as this node knows it.

        Raises:
            AlreadyDelivered: The recipient has the message, or an earlier delivery has ended without an answer.
            Claimed: A release to this recipient was begun, and its outcome is not known here.
            Unavailable: Neither this host nor a member that answers has the message.
            RaftclusterError: Any other error that `release` raises, or the note cannot be written.
        """
        if self._open is None or self._deliver is None or self._alone is None:
            raise self._not_attached()
        ident = _ident(id)
        number = to_count(number, "number")
        check_text("author", author, core_limits.NAME_BYTES)  # The cluster must be able to record it later.
        if self._has_quorum():
            return self.release(id, number, author=author, again=again)

        def read(tables: ReadTables, now: int) -> HeldMessage:
            message = read_message(tables, now, ident)
            last = read_release(tables, message, number)
            if not again:
                _check_unreleased(message, last, now)
            return message

        with self._alone.exclusive(ident, number, again=again):
            message = self._host.query(NAME, read)
            self._check_seal(message)
            body = _read_body(self._open, message.content)
            recipient = message.envelope.recipients[number - 1]
            end = _boot_seconds() + limits.QUARANTINE_CLAIM_SECONDS
            send = partial(self._delivery_of(message), message.envelope, recipient, body, lambda: end - _boot_seconds())
            self._alone.deliver(ident, number, author, send)
            return self.show(id).recipients[number - 1]

    arelease_alone = twin(release_alone)

    def _has_quorum(self) -> bool:
        try:
            self._host.query(NAME, lambda tables, now: None, consistency="linearizable", deadline=QUORUM_SECONDS)
        except Unavailable:
            return False
        return True

    def _advising_alone(self, error: Unavailable, id: str, number: str) -> Unavailable:
        """Return the error of a release that has found no quorum, with the way to do without one."""
        command = f"raftcluster quarantine release {id} {number} --alone"
        advice = f"if that cannot wait, an administrator can release it at this host with: {command}"
        return Unavailable(error.message, subject=error.subject, remedy="; ".join(filter(None, [error.remedy, advice])))

    @draws_one_id
    def discard(self, id: str, *, author: str = "", deadline: float = core_limits.CALL_SECONDS) -> bool:
        """Remove a message from the quarantine. The program deletes its own copy of the message.

        Args:
            id: The id of the message.
            author: Who discards the message, for the audit trail.
            deadline: The longest wait in seconds.

        Returns:
            False if the quarantine did not hold the message.
        """
        return bool(self._propose(["discard", _ident(id), author, self._host.name], deadline=deadline))

    adiscard = twin(discard)

    def select(
        self,
        cursor: str = "",
        *,
        sender: str = "",
        recipient: str = "",
        since: float = 0.0,
        before: float | None = None,
    ) -> SelectionPage:
        """Return a page of the messages that fit all given terms, for `discard_many` or `release_many`.

        Unlike `search`, this takes only whole addresses or whole domains, and looks only at the envelope.

        Args:
            cursor: The `next` of the previous page.
            sender: The sender's address, a domain as `@example.net` without its subdomains, or `<>` for bounces.
            recipient: The address of a recipient as it was captured, or a domain.
            since: Messages that were captured earlier are left out. The time is in seconds since the epoch.
            before: Messages that were captured at this time or later are left out.

        Returns:
            The page's `messages`, and the cursor `next`, which is empty at the end.

        Raises:
            Rejected: No term is given, or only a part of an address.
        """
        senders = AddressPattern(sender, "sender")
        recipients = AddressPattern(recipient, "recipient")
        if not (sender or recipient or since) and before is None:
            raise Rejected("nothing is selected", subject="selection", remedy="give a sender, a recipient or a time")
        page = self.search(
            cursor, sender=senders.search_term, recipient=recipients.search_term, since=since, before=before
        )
        selected = self._host.query(NAME, partial(read_selected, page.messages, senders, recipients))
        return SelectionPage(selected, page.next)

    aselect = twin(select)

    @draws_one_id
    def release_many(
        self, ids: Sequence[str], *, recipient: str = "", malware: bool = False, author: str = ""
    ) -> Sequence[ReleaseOutcome]:
        """Release messages to those of their recipients that do not have them yet. A failure does not end the call.

        Each delivery is a `release`. From another process, give a few ids at a time, so that the call ends in time.

        Args:
            ids: The ids of the messages, such as those that `select` has found.
            recipient: Only this address, or this domain as `@example.org`, gets the messages. By default all do.
            malware: If true, also release what a filter calls malware.
            author: Who releases the messages, for the audit trail.

        Returns:
            The outcome for each recipient.

        Raises:
            Rejected: An id is malformed, or `recipient` is only a part of an address.
        """
        recipients = AddressPattern(recipient, "recipient")
        outcomes: list[ReleaseOutcome] = []
        for ident in dict.fromkeys([_ident(each).hex() for each in ids]):
            try:
                states = self.show(ident, consistency="linearizable").recipients
            except RaftclusterError as error:
                told = self._advising_alone(error, ident, "NUMBER") if isinstance(error, Unavailable) else error
                outcomes.append(ReleaseOutcome(ident, 0, b"", "failed", str(told)))
                continue
            waiting = [each for each in states if each.state != "delivered" and recipients.fits(each.address)]
            for each in waiting:
                outcome, detail = self._try_release(ident, each.number, malware, author)
                outcomes.append(ReleaseOutcome(ident, each.number, each.address, outcome, detail))
        return outcomes

    arelease_many = twin(release_many)

    def _try_release(self, id: str, number: int, malware: bool, author: str) -> tuple[str, str]:
        """Return the outcome and the detail of a release, instead of raising an error."""
        try:
            if not malware and self.is_malware(id):
                return "malware", "a filter calls it malware"
            return "delivered", self.release(id, number, author=author).detail
        except OutcomeUnknown as error:
            return "unknown", str(error)
        except RaftclusterError as error:
            return "failed", str(error)

    @draws_one_id
    def discard_many(
        self, ids: Sequence[str], *, author: str = "", reason: str = "", deadline: float = core_limits.CALL_SECONDS
    ) -> Discarded:
        """Remove many messages, such as those that `select` has found. One that is being released stays.

        They go in steps of 250. After an error some may be gone, and the call can be repeated.

        Args:
            ids: The ids of the messages. Those that the quarantine does not hold are ignored.
            author: Who discards the messages, for the audit trail.
            reason: Why they are discarded, for the audit trail.
            deadline: The longest wait for each step, in seconds.

        Returns:
            The number of discarded `messages`, and in `claimed` the ids of those that stay.

        Raises:
            Rejected: An id is malformed, or a member's version lacks this call (code `feature-missing`).
        """
        idents = [_ident(each) for each in ids]
        if idents:
            self._enable_feature(UPKEEP)
        count = 0
        claimed: list[str] = []
        for start in range(0, len(idents), BATCH_MESSAGES):
            command = ["discard-many", idents[start : start + BATCH_MESSAGES], author, self._host.name, cut(reason)]
            gone, kept = self._propose(command, deadline=deadline)
            count += gone
            claimed += [each.hex() for each in kept]
        return Discarded(count, claimed)

    adiscard_many = twin(discard_many)

    def close(self) -> None:
        """Stop proposing outcomes. `Node.close` calls this, and a second call does nothing."""
        self._closed.set()

    def _delivery_of(self, message: HeldMessage) -> Deliver:
        assert self._deliver is not None
        return self._deliver if self.delivery_for is None else self.delivery_for(message.content.node)

    def _open_here(self) -> OpenMessage | None:
        """Return the function with which a search reads messages. It must not wait for other hosts."""
        return self.index.open_message if self.index else self._open

    def _not_attached(self) -> Rejected:
        return Rejected(
            "this node has no quarantine: nothing is attached that reads or delivers messages",
            subject=self._host.name,
            remedy="use a node that runs with `serve --quarantine`, or whose program has called `quarantine.attach`",
        )

    def _check_seal(self, message: HeldMessage) -> None:
        if not message.content.is_sealed(message.seal, self._keys):
            raise Tampered(
                "the record's seal does not fit: it is not what was captured, or was sealed with another key",
                subject=message.content.id.hex(),
                remedy="attach the key of the node that captured it, else do not trust this node's tables",
            )

    def _claim(self, command: Sequence[Value], deadline: float) -> int:
        try:
            return int(self._propose(command, deadline=deadline)[0])
        except OutcomeUnknown as error:
            raise OutcomeUnknown(
                f"nothing was delivered, but it may be claimed: {error.message}",
                subject=error.subject,
                remedy="release it again; if it is claimed, when the claim has ended",
            ) from error

    def _finish(self, outcome: Sequence[Value], end: float) -> bool:
        """Propose the outcome until the claim ends. Returns False if another node has delivered too.

        Raises `OutcomeUnknown` if the message was delivered, but that could not be committed.
        """
        ident = os.urandom(ID_BYTES)
        while True:
            try:
                return bool(self._propose(["finish", *outcome], id=ident))
            except (Unavailable, OutcomeUnknown) as error:
                if not self._closed.wait(RETRY_SECONDS) and _boot_seconds() < end:
                    continue
                if outcome[3]:
                    raise OutcomeUnknown(
                        f"the mail server has accepted it, but the cluster does not know it: {error.message}",
                        subject=outcome[0].hex(),
                        remedy="do not release it again: that would deliver it again",
                    ) from error
                return True
            except (ClaimLost, UnknownMessage) as error:
                log.warning("the outcome of a release is of no use any more: %s", error)
                return True

    def _propose(
        self, command: Sequence[Value], *, id: bytes | None = None, deadline: float = core_limits.CALL_SECONDS
    ) -> Value:
        try:
            return self._host.propose(NAME, [*command], id=id, deadline=deadline)
        except Rejected as error:
            raise by_code(error, KINDS) from error


def _to_changes(given: Mapping[str, Value]) -> dict[str, Value]:
    """Return changes as the command has them: a duration in seconds, and a choice in lower case. Raises `Rejected`."""
    changes = dict(given)
    if isinstance(retention := changes.get("retention"), str | float):
        changes["retention"] = to_seconds(str(retention), "retention")
    if isinstance(when_full := changes.get("when_full"), str):
        changes["when_full"] = when_full.lower()
    check_changes(changes)
    return changes


def _check_unreleased(message: HeldMessage, release: Release, now: int) -> None:
    """Raise unless the recipient certainly lacks the message, as far as this node's tables tell.

    A claim counts even after its end, because the quorum may have been lost between the delivery and its report.
    """
    if release.state == "claimed":
        raise Claimed(
            f"{release.node} has begun a release to recipient {release.number}, whose outcome is not known here",
            subject=message.content.id.hex(),
            remedy="look into the mail server's log there; if it has not arrived, release it with --alone --again",
        )
    check_claimable(message, release, now)


def _read_body(open_message: OpenMessage, content: Content) -> bytes:
    try:
        with open_message(content.reference) as file:
            body = file.read(content.size + 1)
    except OSError as error:
        raise DeliveryFailed(
            f"the product cannot read the message: {error}", subject=content.reference, remedy="see to its store"
        ) from error
    if len(body) != content.size or hashlib.sha256(body).digest() != content.digest:
        raise Tampered("the message is not what was captured", subject=content.reference, remedy="do not trust it")
    return body


def _boot_seconds() -> float:
    """CLOCK_BOOTTIME: it cannot be set, and runs on while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _ident(id: str) -> bytes:
    try:
        ident = bytes.fromhex(id)
    except (TypeError, ValueError):
        ident = b""
    if len(ident) != ID_BYTES:
        raise Rejected(
            f"{id!r:.80} is no message's id", subject="id", remedy=f"{2 * ID_BYTES} hexadecimal digits, see `list`"
        )
    return ident


def id_at(milliseconds: int) -> str:
    """The id that comes before all that `new_id` has made since that time."""
    return milliseconds.to_bytes(_TIME_BYTES, "big").ljust(ID_BYTES, b"\0").hex()


def cut(text: str) -> str:
    """The text as far as it fits a `reason` or a `detail`."""
    return text.encode("utf-8", "backslashreplace")[: limits.QUARANTINE_REASON_BYTES].decode("utf-8", "ignore")


def _summary(message: HeldMessage, sender: str, recipient: str, address: str) -> MessageSummary | None:
    """None for a message that the search does not find."""
    content, envelope = message.content, message.envelope
    recipients = envelope.recipients
    wanted = (recipient, "" if _has(envelope.sender, address) else address)
    first = next((each for each in recipients if all(_is_for(each, part) for part in wanted)), None)
    if first is None or not _has(envelope.sender, sender):
        return None
    return MessageSummary(
        content.id.hex(),
        message.captured,
        message.expires,
        content.node,
        envelope.sender,
        first.address,
        len(recipients),
        message.delivered,
        content.size,
        content.reason,
    )


def _is_for(recipient: Recipient, part: str) -> bool:
    return _has(recipient.address, part) or _has(original_address(recipient.orcpt), part)


def _has(address: bytes, part: str) -> bool:
    return part.casefold() in address.decode("utf-8", "backslashreplace").casefold()


def _recipient_state(recipient: Recipient, release: Release) -> RecipientState:
    fields = {**release._asdict(), **recipient._asdict()}
    return RecipientState(**{name: fields[name] for name in RecipientState._fields})
