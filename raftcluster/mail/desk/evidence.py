"""What a search for deferred mail finds: attempts in the mail logs, and greylist records. This module is pure."""

from bisect import bisect_left
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.lists.desk_entries import is_within
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import Triplet
from raftcluster.mail.greylist.records.wait_states import ENDED, count_deferrals
from raftcluster.mail.maillog.entry import REJECTED, MailLogEntry
from raftcluster.mail.maillog.waits import DEFERRALS, SILENCE_SECONDS

CLOCK_MARGIN_SECONDS: Final = 3.0
"""Allowed difference between an attempt's time in its record (cluster time) and in the log (the host's clock)."""


class Attempt(NamedTuple):
    """One request of a client, and the greylist's answer."""

    host: str
    """The name of the member that logged it. Empty if it is known only from a record."""
    entry: MailLogEntry

    @property
    def is_deferral(self) -> bool:
        return self.entry.action in DEFERRALS


class FoundRecord(NamedTuple):
    """A greylist record that has not expired."""

    triplet: Triplet
    record: Record
    has_passed: bool
    """True if the record's last attempt passed."""

    def last_attempt(self) -> Attempt:
        """Return the record's last attempt as a deferral. Its client is the first address of the network."""
        network, sender, recipient = (part.decode("utf-8", "surrogateescape") for part in self.triplet)
        client = network.partition("/")[0]
        return Attempt("", MailLogEntry(self.record.last / 1000, REJECTED, client, "", sender, recipient))

    def has_client(self, client: str) -> bool:
        network = self.triplet.network.decode("utf-8", "surrogateescape")
        with suppress(Rejected):  # An imported record may have another kind of network.
            return client == network.partition("/")[0] or is_within(client, network)
        return False

    def is_in(self, attempts: list[Attempt]) -> bool:
        """Return whether the sorted `attempts` already show this record's mail, even if a host's clock is hours off."""
        last = self.record.last / 1000
        # A botnet has thousands of records and attempts for one envelope, so start where the attempt should be.
        start, earliest = (
            bisect_left(attempts, last - margin, key=lambda each: each.entry.time)
            for margin in (CLOCK_MARGIN_SECONDS, SILENCE_SECONDS)
        )
        if any(self.has_client(each.entry.client) for each in attempts[start:]):
            return True
        return any(each.is_deferral and self.has_client(each.entry.client) for each in attempts[earliest:start])

    def has_retry_after(self, deferrals: list[Attempt]) -> bool:
        """Return whether the record has counted a further deferral of the mail with these `deferrals`."""
        pause = self.record.last / 1000 - deferrals[-1].entry.time
        return count_deferrals(self.record) > len(deferrals) and CLOCK_MARGIN_SECONDS < pause < SILENCE_SECONDS

    def pass_after(self, deferred: float) -> float:
        """Return the time at which the record ended the wait of a mail that was deferred at `deferred`, or else 0.

        After several passes, the record has only the time of a later mail, which never waited and must stay hidden.
        The result is then `deferred`.
        """
        first, last = self.record.first / 1000, self.record.last / 1000
        is_within_record = first - CLOCK_MARGIN_SECONDS <= deferred <= last + CLOCK_MARGIN_SECONDS
        passes = sum(passed for node, _, passed in self.record.counters if node != ENDED)
        has_attempts = passes or count_deferrals(self.record)  # A record that the desk has created has none.
        if not (self.has_passed and has_attempts and is_within_record and last < deferred + SILENCE_SECONDS):
            return 0.0
        return last if passes <= 1 else deferred


@dataclass
class MailEvidence:
    """All that a search has found for one envelope."""

    attempts: list[Attempt] = field(default_factory=list)
    records: dict[bytes, FoundRecord | None] = field(default_factory=dict)
    """The records by key. None means that a lookup found nothing."""
