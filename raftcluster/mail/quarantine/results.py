"""The records that the calls of `node.quarantine` return."""

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftcluster.internal.incomplete import incomplete
from raftcluster.mail.quarantine.rules import is_ban

NO_ANSWER: Final = "it is not known whether the mail server has accepted it: look into its log"
"""The end of the `detail` of a release without a quorum that got no answer. The cluster records it as `failed`."""
SHARED: Final = "another host may have kept this message too, and may have released it"
"""The `detail` of a recipient whose message a host has taken out of a cluster without proof that it alone has it."""


class MessageSummary(NamedTuple):
    """One row of `Quarantine.list`. Times are cluster time in milliseconds."""

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    first: bytes
    """The first recipient's address. In a search, that of the first matching recipient."""
    recipients: int
    delivered: int
    """The number of recipients to which the message was delivered."""
    size: int
    reason: str


class Listing(NamedTuple):
    """A page of `Quarantine.list`, ordered by id. An id starts with its creation time, so the oldest comes first."""

    messages: list[MessageSummary]
    next: str
    """The id after which the next page starts. Empty on the last page."""


class RecipientState(NamedTuple):
    """A recipient as captured, and the state of the release to it. See `Release` for the fields."""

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

    @property
    def caution(self) -> str:
        """A sentence to show before the message is released again, with `author` and `since`.

        It is empty if no release was started and no other cluster has the message, or if the recipient has it.
        """
        if self.detail == SHARED:
            return "Another host may have this mail too, and may have released it."
        if self.state == "delivered" or not self.since:
            return ""
        if self.state == "claimed" and time.time() * 1000 < self.until:
            return "A release was started and has no result yet, so the mail may have arrived."
        if self.state != "failed" or self.detail.endswith(NO_ANSWER):
            return "A release was started, and it is not known whether the mail has arrived."
        # Only the last attempt's outcome is stored.
        return (
            "A release has failed."
            if self.claims == 1
            else "A release has failed, but an earlier one may have arrived."
        )


class Details(NamedTuple):
    """The result of `Quarantine.show`: a message and its recipients. Times are cluster time in milliseconds."""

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
    """Whether the seal is valid, or None if no key is attached."""
    recipients: list[RecipientState]


class Discarded(NamedTuple):
    """The outcome of `Quarantine.discard_many`."""

    messages: int
    """The number of messages that were discarded."""
    claimed: list[str]
    """The ids of the messages that were kept because they are being released."""


def check_released(result: object, outcomes: Sequence[str]) -> None:
    """Raise `Incomplete` with the `result` of `release_many`, unless all of its `outcomes` are deliveries."""
    if others := [each for each in outcomes if each != "delivered"]:
        text = f"{len(others)} of {len(outcomes)} releases are not known to be delivered"
        raise incomplete(result, text, subject="release", remedy="the error's `result` has the outcome of each")


def check_discarded(result: object, claimed: Sequence[str]) -> None:
    """Raise `Incomplete` with the `result` of `discard_many`, if it has kept the messages `claimed`."""
    if claimed:
        text = f"messages that are being released were not discarded: {', '.join(claimed)}"
        raise incomplete(result, text, subject="discard", remedy="discard them when their release has ended")


class FoundMessage(NamedTuple):
    """A search result: the fields of `MessageSummary`, plus information from the message's header.

    The strings come from the sender, so escape them before you display them. Times are cluster time in milliseconds.
    """

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    """The envelope sender."""
    first: bytes
    """The address of the first matching recipient."""
    recipients: int
    delivered: int
    """The number of recipients to which the message was delivered."""
    size: int
    reason: str
    """The reason that was passed to `hold` or `capture`, or else the subject if the nodes store the message."""
    numbers: list[int]
    """The numbers of the matching recipients. All recipients match unless the search names some."""
    from_header: str
    """The From header as a mail client shows it. It is empty if this host cannot read the message."""
    subject: str
    why: str
    """Why the message is held: the most severe field written by a filter, or else the application's reason, if any."""
    malware: bool | None
    """Whether a filter flagged the message as malware, or None if unknown. `Quarantine.is_malware` is definitive."""

    @property
    def is_banned(self) -> bool:
        """Whether `why` reports a forbidden attachment. Only `release` with `banned=False` reads the whole header."""
        return is_ban(self.why)


class SearchPage(NamedTuple):
    """A page of a search, with the newest message first."""

    messages: list[FoundMessage]
    next: str
    """The cursor for the next page. Empty once the search has covered all messages."""
    progress: float
    """The share of the search that is done, from 0 to 1, measured by the time span of the messages."""
    unread: int
    """Number of messages skipped because this host cannot read them, though their From header or subject may match."""


class SelectedMessage(NamedTuple):
    """A message found by `Quarantine.select`."""

    id: str
    waiting: int
    """The number of selected recipients that do not have the message yet."""
    others: int
    """The number of unselected recipients that do not have the message yet, and would also lose it in a discard."""
    malware: bool | None
    """Whether a filter flagged the message as malware, or None if unknown."""


class SelectionPage(NamedTuple):
    """A page of a selection, with the newest message first."""

    messages: list[SelectedMessage]
    next: str
    """The cursor for the next page. Empty on the last page; earlier pages may have no messages."""


class ReleaseOutcome(NamedTuple):
    """The outcome of `Quarantine.release_many` for one recipient."""

    id: str
    number: int
    """The recipient's number, or 0 if the message is not held or its record could not be read."""
    address: bytes
    outcome: str
    """One of `delivered`, `malware` (skipped for that reason), `failed` and `unknown`."""
    detail: str
    """The SMTP server's answer, the error message, or a note that the message was skipped as malware."""
