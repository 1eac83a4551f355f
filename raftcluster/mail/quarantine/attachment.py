"""What a program gives to `Quarantine.attach`, and the checks of records and messages that are made with it."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import BinaryIO

from raftcluster.errors import Rejected
from raftcluster.internal.host import Host
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.machine import (
    Content,
    DeliveryFailed,
    HeldMessage,
    Tampered,
)

Deliver = Callable[[Envelope, Recipient, bytes, Callable[[], float]], str]
"""A function that delivers a message to one recipient, and returns the server's answer.

It gets the envelope, the recipient, the message, and a function that returns the seconds left. It is called once per
claim, on the caller's thread. It raises `DeliveryFailed` when the message was certainly not accepted, and
`OutcomeUnknown` when it may have been. It must not complete the transaction once no seconds are left, because another
node may be delivering the message then.
"""

OpenMessage = Callable[[str], BinaryIO]
"""A function that opens the message which the product keeps under a reference, or raises `OSError`.

The file has the bytes of DATA, without the doubling of dots.
"""


class Attachment:
    """The keys that seal records on one node, and the functions that read and deliver messages there."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.keys: list[bytes] = []
        """The first key seals new records, and the seals of all keys are accepted."""
        self.open_message: OpenMessage | None = None
        self.deliver: Deliver | None = None

    def check_can_read(self) -> None:
        """Raise `Rejected` unless a function is attached that reads messages."""
        if self.open_message is None:
            raise self.missing()

    def check_can_deliver(self) -> None:
        """Raise `Rejected` unless functions are attached that read and deliver messages."""
        if self.open_message is None or self.deliver is None:
            raise self.missing()

    def missing(self) -> Rejected:
        """Return the error for a call that needs a function which is not attached."""
        return Rejected(
            "this node has no quarantine: nothing is attached that reads or delivers messages",
            subject=self._host.name,
            remedy="use a node that runs with `serve --quarantine`, or whose program has called `quarantine.attach`",
        )

    def check_seal(self, message: HeldMessage) -> None:
        """Raise `Tampered` unless one of the keys has sealed this record."""
        if not message.content.is_sealed(message.seal, self.keys):
            raise Tampered(
                "the record's seal does not fit: it is not what was captured, or was sealed with another key",
                subject=message.content.id.hex(),
                remedy="attach the key of the node that captured it, else do not trust this node's tables",
            )

    def read_body(self, content: Content) -> bytes:
        """Return a message. Raises `DeliveryFailed` if it cannot be read, and `Tampered` if it was altered."""
        assert self.open_message is not None
        try:
            with self.open_message(content.reference) as file:
                body = file.read(content.size + 1)
        except OSError as error:
            raise DeliveryFailed(
                f"the product cannot read the message: {error}", subject=content.reference, remedy="see to its store"
            ) from error
        if len(body) != content.size or hashlib.sha256(body).digest() != content.digest:
            raise Tampered("the message is not what was captured", subject=content.reference, remedy="do not trust it")
        return body
