"""The working objects of a node's quarantine."""

from __future__ import annotations

__lazy_modules__ = [
    "raftcluster.mail.quarantine.release",
    "raftcluster.mail.quarantine.search.matching",
    "raftcluster.mail.quarantine.search.reading",
    "raftcluster.mail.quarantine.search.search",
]

import threading
import time
from functools import cached_property
from typing import TYPE_CHECKING, Protocol

from raftcluster.internal.arguments import check_utf8
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.machine_parts import milliseconds
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.internal.timing.time_jumps import unconfirmed_ms
from raftcluster.internal.waiting import steps
from raftcluster.mail.quarantine.attachment import Attachment, Deliver, OpenMessage
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.ids import make_id, parse_id
from raftcluster.mail.quarantine.machine import NAME, Content, HeldMessage
from raftcluster.mail.quarantine.messages import to_text
from raftcluster.mail.quarantine.proposals import propose
from raftcluster.mail.quarantine.release import Releaser
from raftcluster.mail.quarantine.results import SearchPage
from raftcluster.mail.quarantine.rules import QuarantineFull
from raftcluster.mail.quarantine.search.matching import Terms
from raftcluster.mail.quarantine.search.reading import END, STATE_ROWS
from raftcluster.mail.quarantine.search.search import Search
from raftcluster.mail.quarantine.settings import (
    DEFAULT_RETENTION,
    cluster_remedy,
    read_settings,
)

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.alone import AloneReleases
    from raftcluster.mail.quarantine.search.index import SearchIndex


class MessageStorage(Protocol):
    """What `Quarantine` uses of a node that stores the messages itself. See `HeldMail`."""

    def hold(self, envelope: Envelope, message: bytes | bytearray, *, reason: str, client: str, deadline: float) -> str:
        """Store a message and capture it, and return its id."""

    def delivery_for(self, host: str, /) -> Deliver:
        """Return the function that delivers a message which the host of this name has held."""


class QuarantineBackend:
    """Captures, searches and releases messages, wherever they are stored. May be used from any thread.

    `QuarantineExtension` owns it, and hands it to `Quarantine`, `HeldMail` and the help desk.
    """

    def __init__(self, host: Host, alone: AloneReleases | None) -> None:
        self.host = host
        self.alone = alone
        self.attachment = Attachment(host)
        self._closed = threading.Event()
        self.storage: MessageStorage | None = None
        """The node's own store, or None if the application stores the messages."""
        self.index: SearchIndex | None = None
        """The index of the node's own store."""

    @cached_property
    def releaser(self) -> Releaser:
        """The releases of this node, which cannot deliver anything before `attach`."""
        return Releaser(self.host, self.attachment, self._delivery_of, self.alone, self._closed)

    def attach(
        self,
        keys: list[bytes],
        open_message: OpenMessage | None,
        deliver: Deliver | None,
        storage: MessageStorage | None = None,
    ) -> None:
        """Set the keys that seal records, and the means by which messages are read, delivered and stored."""
        self.attachment.keys = keys
        self.attachment.open_message = open_message
        self.attachment.deliver = deliver
        self.storage = storage
        _ = self.releaser  # This loads its code, so that no message has to wait for that.

    @steps.stepwise
    async def new_id(self) -> str:
        """Return a new message id, which begins with the cluster time."""
        now = await steps.look_up(self.host, NAME, lambda tables, now: now)
        return make_id(now)

    @steps.stepwise
    async def capture(
        self,
        envelope: Envelope,
        digest: bytes,
        size: int,
        reference: str,
        reason: str,
        lifetime: float | None,
        id: str | None,
        deadline: float,
    ) -> str:
        """Seal the record of a message and commit it, as `Quarantine.capture` does. Return its id."""
        message_id = await steps.call(self.new_id) if id is None else id
        reason = to_text(reason)
        about = (digest, size, reference, reason, _stored_lifetime(lifetime), self.host.name)
        content = Content(parse_id(message_id), envelope.values(), *about)
        check_utf8(reference=reference)
        content.check()
        seal = content.seal(self.attachment.keys[0])
        try:
            # The message id makes this idempotent. Reusing a request id would only replay a stored refusal.
            with outside_once():
                await steps.call(propose, self.host, ["capture", *content, seal], deadline=deadline)
        except QuarantineFull as error:
            error.remedy = cluster_remedy(await steps.query(self.host, NAME, lambda tables, _: read_settings(tables)))
            raise
        return message_id

    def search(self, terms: Terms, cursor: str, limit: int, consistency: Consistency) -> SearchPage:
        """Return a page of the matching messages, newest first. The times in `terms` are cluster time."""
        search = Search(self.host, self.open_here(), self.index, terms)
        return search.page(parse_id(cursor) if cursor else END, limit, consistency)

    def search_forward(self, terms: Terms, cursor: str) -> SearchPage:
        """Return a page of the matching messages in this node's tables, oldest first."""
        search = Search(self.host, self.open_here(), self.index, self.in_cluster_time(terms))
        return search.page_forward(parse_id(cursor) if cursor else b"", STATE_ROWS)

    def in_cluster_time(self, terms: Terms) -> Terms:
        """Return a caller's search terms with `since` made comparable with capture times."""
        return terms._replace(since=terms.since - self.lag_ms(terms.since / 1000)) if terms.since else terms

    def lag_ms(self, seconds: float) -> int:
        """Return the milliseconds to subtract from a caller's time to make it comparable with capture times.

        While cluster time is held back, the newest messages are dated too early. If `seconds` is more than a minute
        ahead of cluster time, it must then come from the wall clock. An earlier value of `seconds` may be a message's
        own capture time, so it is not adjusted.
        """
        now = self.host.query(NAME, lambda tables, now: now)
        return unconfirmed_ms(now, time.time() * 1000) if seconds > now / 1000 + 60 else 0

    def open_here(self) -> OpenMessage | None:
        """Return the function that a search uses to read messages. That function must not wait for other hosts."""
        return self.index.open_message if self.index else self.attachment.open_message

    def close(self) -> None:
        """Stop proposing the outcomes of releases. Idempotent."""
        self._closed.set()

    def _delivery_of(self, message: HeldMessage) -> Deliver:
        assert self.attachment.deliver is not None
        return self.attachment.deliver if self.storage is None else self.storage.delivery_for(message.content.node)


def _stored_lifetime(lifetime: float | None) -> int:
    """Return a capture's lifetime in milliseconds. In a command, exactly `DEFAULT_RETENTION` stands for the setting."""
    by_retention = DEFAULT_RETENTION * 1000
    if lifetime is None:
        return by_retention
    given = milliseconds(lifetime)
    return given + 1 if given == by_retention else given
