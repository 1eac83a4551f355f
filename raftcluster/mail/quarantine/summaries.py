"""Builds the results of `Quarantine.list` and `Quarantine.show` from the cluster's records."""

from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.machine import HeldMessage, Release
from raftcluster.mail.quarantine.reasons import shown_reason
from raftcluster.mail.quarantine.results import SHARED, MessageSummary, RecipientState
from raftcluster.mail.quarantine.search.matching import original_address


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
    if release.detail == SHARED:
        fields["state"] = "held"
    return RecipientState(**{name: fields[name] for name in RecipientState._fields})
