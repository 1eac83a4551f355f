"""A quarantine without a node, whose messages are in memory, for the tests of the search."""

import hashlib
import io
from collections.abc import Sequence
from typing import Any, BinaryIO

from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import QuarantineMachine
from raftcluster.mail.quarantine.results import SearchPage
from tests.support.builders import make_quarantine
from tests.support.local_host import LocalHost


class MemoryQuarantine:
    """Quarantines one message per simulated second, and counts how often messages are opened."""

    def __init__(self) -> None:
        self.host = LocalHost([QuarantineMachine()])
        self.files: dict[str, bytes] = {}
        self.opened = 0
        self.quarantine = make_quarantine(self.host)
        self.quarantine.attach(b"k" * 32, self.open)

    def open(self, reference: str) -> BinaryIO:
        if reference not in self.files:
            raise FileNotFoundError(reference)
        self.opened += 1
        return io.BytesIO(self.files[reference])

    def hold(
        self, *fields: str, sender: str = "a@example.net", recipients: Sequence[str] = ("b@example.org",), **more: Any
    ) -> str:
        """Hold a message with these header fields, and return its id."""
        self.host.now += 1000
        message = "\r\n".join([*fields, "", "The body.", ""]).encode()
        envelope = Envelope(sender, smtputf8=True)
        for recipient in recipients:
            envelope.rcpt(recipient)
        message_id = more.pop("id", None) or self.quarantine.new_id()
        reference = f"file/{message_id}"
        self.files[reference] = message
        digest = hashlib.sha256(message).digest()
        return self.quarantine.capture(
            envelope, digest=digest, size=len(message), reference=reference, id=message_id, **more
        )

    def pages(self, **terms: Any) -> list[SearchPage]:
        """Return all pages of a search."""
        pages = [self.quarantine.search(**terms)]
        while pages[-1].next:
            pages.append(self.quarantine.search(pages[-1].next, **terms))
        return pages

    def found(self, **terms: Any) -> list[str]:
        """Return the ids of all messages that a search finds."""
        return [message.id for page in self.pages(**terms) for message in page.messages]
