"""Stores the keys and functions passed to `Quarantine.attach`.

They are used to verify a record's seal, and to read a message and check it against its digest.
"""

import hashlib
from collections.abc import Callable
from typing import BinaryIO

from raftcluster.errors import Refusal
from raftcluster.internal.host import Host
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.machine import Content, HeldMessage
from raftcluster.mail.quarantine.rules import DeliveryFailed, Tampered

Deliver = Callable[[Envelope, Recipient, bytes, Callable[[], float]], str]
"""A function that delivers a message to one recipient, and returns the server's answer.

It receives the envelope, the recipient, the message, and a function that returns the seconds left on the claim. It is
called at most once per release, on the caller's thread. It raises `DeliveryFailed` if the message was definitely not
accepted, and `OutcomeUnknown` if it may have been. It must not complete the transaction once the time is up, because
another node may then be delivering the message.
"""

OpenMessage = Callable[[str], BinaryIO]
"""A function that opens the message that the application stores under a reference, or raises `OSError`.

The file contains the bytes of DATA, without dot-stuffing.
"""


class Attachment:
    """The keys that seal records on one node, and the functions that read and deliver messages there."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.keys: list[bytes] = []
        """The sealing keys. New records are sealed with the first, and a seal made with any of them is accepted."""
        self.open_message: OpenMessage | None = None
        self.deliver: Deliver | None = None

    def check_can_read(self) -> None:
        """Raise `Refusal` unless a function for reading messages is attached."""
        if self.open_message is None:
            raise self.missing()

    def check_can_deliver(self) -> None:
        """Raise `Refusal` unless functions for reading and delivering messages are attached."""
        if self.open_message is None or self.deliver is None:
            raise self.missing()

    def missing(self) -> Refusal:
        """Return the error for a call that needs a function which is not attached."""
        return Refusal(
            "this node has no quarantine: no functions for reading or delivering messages are attached",
            subject=self._host.name,
            remedy="use a node that runs with `serve --quarantine`, or whose program has called `quarantine.attach`",
        )

    def check_seal(self, message: HeldMessage) -> None:
        """Raise `Tampered` unless the record was sealed with one of the keys."""
        if not message.content.is_sealed(message.seal, self.keys):
            raise Tampered(
                "the record's seal does not match: it is not what was captured, or was sealed with another key",
                subject=message.content.id.hex(),
                remedy="attach the key of the node that captured it; otherwise, do not trust this node's tables",
            )

    def read_body(self, content: Content) -> bytes:
        """Read a message. Raises `DeliveryFailed` if it cannot be read, and `Tampered` if it was altered."""
        assert self.open_message is not None
        try:
            with self.open_message(content.reference) as file:
                body = file.read(content.size + 1)
        except OSError as error:
            raise DeliveryFailed(
                f"cannot read the message: {error}", subject=content.reference, remedy="check the message store"
            ) from error
        if len(body) != content.size or hashlib.sha256(body).digest() != content.digest:
            raise Tampered("the message is not what was captured", subject=content.reference, remedy="do not trust it")
        return body
