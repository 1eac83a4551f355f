"""Declares the operations of the quarantine that other processes call too."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits as core_limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.results import (
    Details,
    Discarded,
    FoundMessage,
    Listing,
    RecipientState,
    ReleaseOutcome,
    SearchPage,
    SelectionPage,
)
from raftcluster.mail.quarantine.settings import QuarantineSettings
from raftcluster.mail.setting_names import QuarantineSetting

QUARANTINE_PAGE: Final = 100
"""Maximum number of messages on one page of `list`, `search` or `select`."""


class QuarantineInterface(ABC):
    """The operations of `Quarantine` that the node executes for other processes."""

    @abstractmethod
    def hold(
        self,
        envelope: Envelope,
        message: bytes | bytearray,
        *,
        reason: str = "",
        malware: bool = False,
        client: str = "",
        deadline: float = limits.QUARANTINE_HOLD_SECONDS,
    ) -> str:
        """Hold a message as the LMTP server does: store it on this host, and on a second one if another is up.

        The same message with the same envelope is held only once, so the call is safe to retry after any error.

        Args:
            envelope: The sender and the accepted recipients.
            message: The content of DATA, without SMTP's doubling of leading dots, up to 128 MiB. Lines may end with
                CRLF or LF, and are stored with CRLF. A bare CR becomes a space.
            reason: A human-readable reason why the message is held. Recipients do not receive it.
            malware: Whether a release must be confirmed with `malware=True`. This adds the field
                `X-Virus-Status: Infected` to the header, unless a filter has already flagged the message as malware.
            client: The IP address of the SMTP client, for the mail log.
            deadline: The timeout in seconds. It starts again whenever the copy to the second host advances.

        Returns:
            The id of the message.

        Raises:
            QuarantineFull: The quarantine is full. Answer the SMTP client with 451, so that it keeps the message.
            OutcomeUnknown: The message may be held, but perhaps on no second host. Answer with 451.
            Refusal: The node stores no messages.
            Rejected: The envelope has no recipient, or an argument is invalid.
        """

    @abstractmethod
    def new_id(self) -> str:
        """Return an id that makes a `capture` safe to retry. Ids cannot be guessed, and sort by their creation time."""

    @abstractmethod
    def capture(
        self,
        envelope: Envelope,
        *,
        digest: bytes,
        size: int,
        reference: str,
        reason: str = "",
        lifetime: float | None = None,
        id: str | None = None,
        deadline: float = core_limits.CALL_SECONDS,
    ) -> str:
        """Hold a message: store its envelope in the cluster, while the application stores the message itself.

        Args:
            envelope: The sender and the accepted recipients.
            digest: The SHA-256 of the message.
            size: The length of the message in bytes.
            reference: The string by which `open_message` finds the message.
            reason: A human-readable reason why the message is held.
            lifetime: How long to hold the message, in seconds, up to a year. By default, the `retention` setting
                applies.
            id: An id from `new_id`. A capture that is retried with the same id is stored only once.
            deadline: The timeout in seconds.

        Returns:
            The id of the message.

        Raises:
            QuarantineFull: The quarantine is full. Answer the SMTP client with 451, so that it keeps the message.
            Refusal: The node's program has not called `attach`.
            Rejected: The envelope has no recipient, or an argument is invalid.
        """

    @abstractmethod
    def list(
        self,
        after: str = "",
        limit: int = QUARANTINE_PAGE,
        *,
        sender: str = "",
        recipient: str = "",
        address: str = "",
        since: float = 0.0,
        consistency: Consistency = "linearizable",
    ) -> Listing:
        """Return a page of the held messages in the order of their ids, which sort by creation time.

        A search matches any part of an address, and ignores case. A page of a search may be empty even though more
        pages follow.

        Args:
            after: The `next` of the previous page. By default, the list starts with the oldest message.
            limit: The maximum number of messages on the page, up to 100.
            sender: Text to search for in the sender.
            recipient: Text to search for in the recipients, including the original ones from ORCPT.
            address: Text to search for in both the sender and the recipients.
            since: Omit messages captured before this time, in seconds since the epoch.
            consistency: How current the list must be.

        Returns:
            The page's `messages`, and in `next` the id after which the next page starts. `next` is empty on the last
            page.
        """

    @abstractmethod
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
        consistency: Consistency = "linearizable",
    ) -> SearchPage:
        """Return a page of the held messages that match all given terms, newest first.

        A term matches as a case-insensitive substring. It also matches other forms of an address: the address without
        its extension (`+shop`), the original that SRS or BATV rewrote, and either spelling of an international domain.

        A call stops searching after about a second, so a page may be short or empty even though more pages follow.
        Conclude that nothing matches only when `next` is empty and no page has counted a message as `unread`.

        Args:
            cursor: The `next` of the previous page. By default, the search starts with the newest message.
            limit: The maximum number of messages on the page, up to 100.
            sender: Text to search for in the envelope sender and in the From header, including the display name.
            recipient: Text to search for in the recipients, including the original ones from ORCPT.
            address: Text to search for in all the fields that `sender` and `recipient` cover.
            subject: Text to search for in the subject.
            since: Omit messages captured before this time, in seconds since the epoch.
            before: Omit messages captured at or after this time.
            exact: If true, `sender`, `recipient` and `address` are whole addresses, so that `ann@example.org` does not
                find `joann@example.org`.
            consistency: How current the result must be.

        Returns:
            The page's `messages`, the cursor `next`, the `progress` from 0 to 1, and in `unread` the number of messages
            that may match, but whose header this host cannot read.

        Raises:
            Rejected: An argument is invalid.
        """

    @abstractmethod
    def describe(self, id: str) -> FoundMessage:
        """Return one message as `search` does: with its From header, its subject, and why it is held.

        Args:
            id: The id of the message.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            Unavailable: This node does not know the message, and no quorum confirms that it is not held.
        """

    @abstractmethod
    def is_malware(self, id: str) -> bool:
        """Return whether a filter flagged a message as malware, based on its whole header as captured.

        A field that says "clean" never overrides one that says "infected", because the sender may have written it.

        Args:
            id: The id of the message.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            DeliveryFailed: The message cannot be read.
            Unavailable: Neither this host nor any reachable member has the message.
            Tampered: The message differs from what was captured.
            Refusal: No `open_message` is attached.
        """

    @abstractmethod
    def show(self, id: str, *, consistency: Consistency = "local") -> Details:
        """Return everything that the cluster knows about a message, including the state of each recipient.

        Args:
            id: The id of the message.
            consistency: How current the result must be.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            Unavailable: This node does not know the message, and no quorum confirms that it is not held.
        """

    @abstractmethod
    def headers(self, id: str) -> Sequence[tuple[str, str]]:
        """Return the decoded fields of a message's header, as (name, value) pairs.

        They come from the sender, so escape them before you display them.

        Args:
            id: The id of the message.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            DeliveryFailed: The message cannot be read.
            Unavailable: Neither this host nor any reachable member has the message.
            Tampered: The message differs from what was captured.
            Refusal: No `open_message` is attached.
        """

    @abstractmethod
    @draws_one_id
    def export(self, id: str, *, author: str = "", deadline: float = core_limits.CALL_SECONDS) -> bytes:
        """Return a message as it was captured, after recording in the audit trail who reads it.

        Args:
            id: The id of the message.
            author: Who reads the message, for the audit trail.
            deadline: The timeout for writing to the audit trail, in seconds.

        Raises:
            UnknownMessage: The quarantine holds no such message.
            DeliveryFailed: The message cannot be read.
            Tampered: The record or the message differs from what was captured.
            Refusal: No `open_message` is attached.
            Rejected: A member's version lacks the feature.
            Unavailable: The cluster cannot record the export, so the message is not returned. Also raised if neither
                this host nor any reachable member has the message.
        """

    @abstractmethod
    def usage(self, *, consistency: Consistency = "local") -> dict[str, int]:
        """Return how full the quarantine is.

        Args:
            consistency: How current the result must be.

        Returns:
            A dict with the number of `messages` and the `bytes` of their envelopes, and with `messages_limit` and
            `bytes_limit`.
        """

    @abstractmethod
    def settings(self, *, consistency: Consistency = "local") -> QuarantineSettings:
        """Return the settings: `retention` in seconds, the limit of `messages`, and `when_full`.

        Args:
            consistency: How current the result must be.
        """

    @abstractmethod
    def settings_after(self, changes: Mapping[str, Value]) -> QuarantineSettings:
        """Return the settings that would result from `configure`, without changing anything.

        Args:
            changes: The new values by name, as for `configure`.

        Raises:
            Rejected: A name or a value is invalid.
        """

    @abstractmethod
    @draws_one_id
    def configure(
        self,
        changes: Mapping[QuarantineSetting, Value],
        *,
        author: str = "",
        reason: str = "",
        deadline: float = core_limits.CALL_SECONDS,
    ) -> None:
        """Change settings for the whole cluster.

        A new `retention` also applies to the messages that are already held, so shortening it removes the older ones.
        Messages that were captured with a `lifetime` keep it.

        Args:
            changes: The new values by name. `retention` is a number of seconds or a string such as `14d`, from an hour
                to a year. `messages` can be up to a million. `when_full` is `wait` or `evict`. None restores a default.
            author: Who makes the change, for the audit trail.
            reason: Why it is made, for the audit trail.
            deadline: The timeout in seconds.

        Raises:
            Rejected: A name or a value is invalid.
        """

    @abstractmethod
    @draws_one_id
    def release(
        self,
        id: str,
        number: int,
        *,
        author: str = "",
        again: bool = False,
        malware: bool = False,
        banned: bool = True,
        expect_claims: int | None = None,
        claim: float = limits.QUARANTINE_CLAIM_SECONDS,
        deadline: float = core_limits.CALL_SECONDS,
    ) -> RecipientState:
        """Deliver a held message to one of its recipients.

        The node claims the recipient, delivers the message, and then keeps proposing the outcome until it is committed
        or the claim expires. Of two concurrent releases, only one delivers. But if a node crashes between the server's
        answer and that commit, a later release delivers the message a second time.

        After `OutcomeUnknown`, the message may have been delivered. After the other errors listed below, this call has
        delivered nothing.

        Args:
            id: The id of the message.
            number: The recipient, counted from 1 in the order of RCPT.
            author: Who releases the message, for the audit trail.
            again: Deliver even if the recipient counts as having the message, for example after a bounce.
            malware: Deliver even if a filter flagged the message as malware.
            banned: Deliver even if a filter found a forbidden attachment. Pass False for a recipient's own request.
            expect_claims: Deliver only if the recipient's `claims` has this value. A page passes 0 at first, and the
                present value once its user has seen the recipient's `caution` and has confirmed.
            claim: How long other nodes are locked out if this one crashes, in seconds. The delivery is aborted if the
                claim expires before the whole message is sent.
            deadline: The timeout for acquiring the claim, in seconds.

        Returns:
            The new state of the recipient. If that cannot be read after the delivery, for example because the message
            was removed in the meantime, the result describes this call's delivery.

        Raises:
            OutcomeUnknown: The claim or the delivery may have happened; the error message says which.
            UnknownMessage: The quarantine holds no such message.
            NoSuchRecipient: The message has no recipient with this number.
            Tampered: The record or the message differs from what was captured.
            Claimed: Another caller is delivering the message to this recipient.
            AlreadyDelivered: The server has already accepted the message for this recipient. With `again`, another
                release delivered it during this call.
            Rejected: `malware`, `banned` or `expect_claims` forbids the release. The code is `quarantine-malware`,
                `quarantine-banned` or `quarantine-attempted`.
            Refusal: No `open_message` or no `deliver` is attached.
            DeliveryFailed: The message could not be read or sent. It may be released again.
            Unavailable: The cluster or the message's store did not answer in time.
        """

    @abstractmethod
    @draws_one_id
    def release_alone(
        self, id: str, number: int, *, author: str = "", again: bool = False, malware: bool = False
    ) -> RecipientState:
        """Deliver a held message to one of its recipients, even if the cluster has no quorum.

        With a quorum, this claims the recipient and records the outcome as `release` does. Without one, the node
        records the release on its own disk, and reports it to the cluster and the audit trail once there is a quorum
        again. Until then no other node knows about it, so a release on another node delivers the message a second time.
        Nor does this node know what the others have done since it was cut off.

        If the host that held the message is down and its Postfix is configured differently, `release` fails, but this
        method uses this host's Postfix. The message may then bounce, or skip a filter.

        Args:
            id: The id of the message.
            number: The recipient, counted from 1 in the order of RCPT.
            author: Who releases the message, for the audit trail.
            again: Deliver even if the recipient has the message, or may have it.
            malware: Deliver even if a filter flagged the message as malware.

        Returns:
            The new state of the recipient, as this node knows it.

        Raises:
            AlreadyDelivered: The recipient has the message, or an earlier delivery ended without an answer.
            Claimed: A release to this recipient was started, and this node does not know its outcome.
            Unavailable: Neither this host nor any reachable member has the message.
            RaftclusterError: Any other error that `release` raises, or the local record cannot be written.
        """

    @abstractmethod
    @draws_one_id
    def discard(self, id: str, *, author: str = "", deadline: float = core_limits.CALL_SECONDS) -> bool:
        """Remove a message from the quarantine. The application is responsible for deleting its own copy.

        Args:
            id: The id of the message.
            author: Who discards the message, for the audit trail.
            deadline: The timeout in seconds.

        Returns:
            False if the quarantine did not hold the message.

        Raises:
            Claimed: The message is being released.
        """

    @abstractmethod
    def select(
        self,
        cursor: str = "",
        *,
        sender: str = "",
        recipient: str = "",
        since: float = 0.0,
        before: float | None = None,
    ) -> SelectionPage:
        """Return a page of the messages that match all given terms, for `discard_many` or `release_many`.

        Unlike `search`, this accepts only whole addresses or whole domains, and matches only the envelope.

        Args:
            cursor: The `next` of the previous page.
            sender: The sender's address, a domain as `@example.net` without its subdomains, or `<>` for bounces.
            recipient: The address of a recipient as it was captured, or a domain.
            since: Omit messages captured before this time, in seconds since the epoch.
            before: Omit messages captured at or after this time.

        Returns:
            The page's `messages`, and the cursor `next`, which is empty on the last page.

        Raises:
            Rejected: No term is given, or only a part of an address.
            Unavailable: There is no quorum.
        """

    @abstractmethod
    @draws_one_id
    def release_many(
        self, ids: Sequence[str], *, recipient: str = "", malware: bool = False, author: str = ""
    ) -> Sequence[ReleaseOutcome]:
        """Release messages to all their recipients that do not have them yet. A failure does not abort the call.

        Each delivery is a `release`. From another process, pass a few ids at a time, so that the call does not time
        out.

        Args:
            ids: The ids of the messages, such as those that `select` returned.
            recipient: Release only to this address, or to this domain, written as `@example.org`. By default, release
                to all recipients.
            malware: If true, also release messages that a filter flagged as malware.
            author: Who releases the messages, for the audit trail.

        Returns:
            The outcome for each selected recipient that did not have the message yet. A message that cannot be looked
            up gets one failed outcome, with the recipient number 0.

        Raises:
            Incomplete: An outcome is not `delivered`. The error's `result` has all outcomes.
            Rejected: An id is malformed, or `recipient` is only a part of an address.
        """

    @abstractmethod
    @draws_one_id
    def discard_many(
        self, ids: Sequence[str], *, author: str = "", reason: str = "", deadline: float = core_limits.CALL_SECONDS
    ) -> Discarded:
        """Remove many messages, such as those that `select` returned. Messages that are being released are kept.

        The messages are removed in batches of 250. After an error, some may already be gone, and the call can be
        retried.

        Args:
            ids: The ids of the messages. Those that the quarantine does not hold are ignored.
            author: Who discards the messages, for the audit trail.
            reason: Why they are discarded, for the audit trail.
            deadline: The timeout for each batch, in seconds.

        Returns:
            The number of discarded `messages`, and in `claimed` the ids of those that were kept.

        Raises:
            Incomplete: Messages were kept. The error's `result` is what the call would return.
            Rejected: An id is malformed.
        """
