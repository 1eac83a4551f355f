"""What the help desk says of mail that has had to wait, and how it lets such mail through."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.desk.answers import ASK_ADMINISTRATOR, DESK_CHANGE_SECONDS, Declined, Row
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.index import ALLOWED, LISTED, SILENT
from raftcluster.mail.greylist.lists.rules import ALLOW, SENDER, normal_pattern, wide_pattern
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import ANY_NETWORK, Triplet, key_of, triplet_of
from raftcluster.mail.text import printable

DESK_ALLOW_SECONDS: Final = 86_400
"""A sender that was let through stays allowed for a day, since mail servers retry within hours."""


class WaitingMail:
    """The greylist as the help desk sees it."""

    def __init__(self, greylist: Greylist) -> None:
        self._greylist = greylist

    def row(self, key: bytes, packed: bytes) -> Row | None:
        """Return the row for a stored record, or `None` if the desk says nothing of it."""
        record = Record.unpack(packed)
        if (triplet := triplet_of(record.triplet)) is None or triplet.network == ANY_NETWORK:
            return None
        row: Row = {"mail": key_of(triplet.sender + b"\0" + triplet.recipient).hex(), "time": record.last}
        if not record.passed:
            return {**row, **self._waiting_row(record, triplet), "key": key.hex(), "passed": 0}
        # The retry may have come from another network.
        return row if time.time() - record.last / 1000 < self._greylist.settings().window else None

    def _waiting_row(self, record: Record, triplet: Triplet) -> Row:
        rule = self._rule(triplet)
        return {
            **{name: printable(part) for name, part in triplet._asdict().items()},
            "attempts": sum(deferred for _, deferred, _ in record.counters),
            "state": {ALLOWED: "Sender is let through", LISTED: "Must wait, by the administrator’s rule"}.get(rule, ""),
            "is_done": rule == ALLOWED,
        }

    def _rule(self, triplet: Triplet) -> str:
        client = printable(triplet.network).partition("/")[0]
        with suppress(Rejected):  # One imported record with another kind of network must not end a search.
            return self._greylist.lists.ruling(client, None, triplet.sender, triplet.recipient, False).rule
        return SILENT

    def let_through(self, author: str, key: str) -> Row:
        """Let the mail of the row with this `key` pass at its next attempt."""
        # A scan begins behind `after`, and a key's beginning comes just before the key.
        rows = self._greylist.records.page(after=key[:-2])["rows"]
        triplet = next((triplet_of(Record.unpack(row).triplet) for each, row in rows if each.hex() == key), None)
        if triplet is None or triplet.network == ANY_NETWORK:
            raise Declined("This mail is no longer waiting. Search again.")
        if self._rule(triplet) not in (ALLOWED, LISTED):
            self._allow(
                _sender_pattern(triplet.sender), author, f"help desk: mail to {printable(triplet.recipient):.100}"
            )
        if self._rule(triplet) == LISTED:
            raise Declined(f"A rule makes this mail wait. {ASK_ADMINISTRATOR}")
        return {
            "state": "Sender is let through",
            "text": "The mail arrives when the sender’s server tries again, usually within an hour.",
        }

    def _allow(self, sender: str, author: str, reason: str) -> None:
        add = partial(self._greylist.lists.add, lifetime=DESK_ALLOW_SECONDS, deadline=DESK_CHANGE_SECONDS)
        try:
            add(ALLOW, SENDER, sender, comment="help desk", author=author, reason=reason)
        except Rejected as error:
            if error.code != "entry-exists":  # A colleague was quicker.
                raise


def _sender_pattern(sender: bytes) -> str:
    """Return the pattern for this sender alone. The null sender, `user@` and `/.*/` would let many through."""
    pattern = sender.decode("utf-8", "surrogateescape")
    with suppress(Rejected):
        if sender and wide_pattern(SENDER, pattern) is None and normal_pattern(SENDER, pattern) == pattern:
            return pattern
    raise Declined("This mail has no ordinary sender address, so it must wait. It arrives if its server tries again.")
