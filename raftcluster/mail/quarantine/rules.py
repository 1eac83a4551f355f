"""The quarantine's errors, and the checks that its clients share with the node. This module is pure."""

from __future__ import annotations

import re
from typing import Final

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected, TryAgain
from raftcluster.internal.error_classes import known_by_code
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope


@known_by_code
class UnknownMessage(Rejected):
    """The quarantine holds no such message; it may have expired or been discarded."""

    code = "quarantine-unknown"


@known_by_code
class NoSuchRecipient(Rejected):
    """The message has no recipient with this number."""

    code = "quarantine-recipient"


@known_by_code
class AlreadyDelivered(Rejected):
    """The message was already delivered to this recipient."""

    code = "quarantine-delivered"


@known_by_code
class Claimed(TryAgain):
    """Another caller is delivering the message to this recipient."""

    code = "quarantine-claimed"


@known_by_code
class ClaimLost(Rejected):
    """Another node has claimed the delivery in the meantime."""

    code = "quarantine-claim-lost"


@known_by_code
class Tampered(Rejected):
    """The record or the message differs from what was captured."""

    code = "quarantine-tampered"


@known_by_code
class QuarantineFull(Refusal):
    """The quarantine is full, and no message can be evicted."""

    code = "quarantine-full"


@known_by_code
class DeliveryFailed(Refusal):
    """The message was not delivered, and may be released again."""

    code = "quarantine-failed"


def check_envelope(values: list[Value]) -> Envelope:
    """Return the envelope with these `values`. Raises `Rejected` unless a record may contain it."""
    envelope = Envelope.of(values)
    if not envelope.recipients:
        raise Rejected("a message without a recipient", subject="envelope", remedy="capture it after RCPT")
    size = len(codec.pack(values))
    if size > limits.QUARANTINE_ENVELOPE_BYTES:
        most = limits.QUARANTINE_ENVELOPE_BYTES
        raise Rejected(f"an envelope of {size} bytes, at most {most} are kept", subject="envelope")
    return envelope


def stores_no_messages() -> Refusal:
    """Return the error for a `hold` at a node that does not store messages."""
    remedy = "run the node with quarantine= or `serve --quarantine`; after `quarantine.attach`, call `capture` instead"
    return Refusal("this node does not store messages", subject="quarantine", remedy=remedy)


BAN_FIELD: Final = rb"X-Amavis-Alert"
BAN_VALUE: Final = rb"^banned"
"""With `BAN_FIELD`, the patterns of the header field that reports an attachment that the site forbids."""


def is_ban(why: str) -> bool:
    """Return whether a verdict's `why` reports an attachment that the site forbids, such as a program."""
    name, _, value = why.encode().partition(b": ")
    return bool(re.fullmatch(BAN_FIELD, name, re.IGNORECASE) and re.search(BAN_VALUE, value, re.IGNORECASE))
