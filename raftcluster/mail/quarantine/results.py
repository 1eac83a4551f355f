"""Return types of the `node.quarantine` calls, and the functions that build them from the cluster's records."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftcluster.internal.incomplete import incomplete
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.machine import (
    HeldMessage,
    Release,
)
from raftcluster.mail.quarantine.reasons import shown_reason
from raftcluster.mail.quarantine.search.matching import original_address

NO_ANSWER: Final = "it is not known whether the mail server has accepted it: look into its log"
"""The end of the `detail` of a release without a quorum that got no answer. The cluster records it as `failed`."""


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

        It is empty if no release was started, or if the recipient has the message.
        """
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


def summarize(message: HeldMessage, sender: str, recipient: str, address: str) -> MessageSummary | None:
    """Return a message's summary for the list, or None if its addresses do not contain the given strings."""
    envelope = message.envelope
    wanted = (recipient, "" if _has(envelope.sender, address) else address)
    first = next((each for each in envelope.recipients if all(_is_for(each, part) for part in wanted)), None)
    if first is None or not _has(envelope.sender, sender):
        return None
    return summary_of(message, envelope, first)


def summary_of(message: HeldMessage, envelope: Envelope, first: Recipient) -> MessageSummary:
    """Return the summary of a message, given its decoded envelope and the recipient to show."""
    content = message.content
    return MessageSummary(
        content.id.hex(),
        message.captured,
        message.expires,
        content.node,
        envelope.sender,
        first.address,
        len(envelope.recipients),
        message.delivered,
        content.size,
        shown_reason(content),
    )


def _is_for(recipient: Recipient, part: str) -> bool:
    return _has(recipient.address, part) or _has(original_address(recipient.orcpt), part)


def _has(address: bytes, part: str) -> bool:
    return part.casefold() in address.decode("utf-8", "backslashreplace").casefold()


def recipient_state(recipient: Recipient, release: Release) -> RecipientState:
    """Return a recipient of the envelope together with the state of the release to it."""
    fields = {**release._asdict(), **recipient._asdict()}
    return RecipientState(**{name: fields[name] for name in RecipientState._fields})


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
