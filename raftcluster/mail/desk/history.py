"""Reconstructs what happened to the deferred mail from one sender to one recipient. This module is pure.

The mail logs contain the delivery attempts, which are grouped into mails by the same rule as in the report
(`maillog.waits`). A greylist record shows only whether its mail is still waiting, which matters if a log is missing or
does not reach back far enough. A waiting record stands in for a deferral that is missing from the logs. A record that
has passed keeps the desk from claiming that the mail was never retried.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.lists.desk_entries import is_within
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import Triplet
from raftcluster.mail.greylist.records.wait_states import count_deferrals
from raftcluster.mail.maillog.entry import REJECTED, MailLogEntry
from raftcluster.mail.maillog.waits import DEFERRALS, SILENCE_SECONDS, MailWait, OpenWaits

_CLOCK_MARGIN_SECONDS: Final = 2.0
"""Allowed difference between an attempt's time in its record (cluster time) and in the log (the host's clock)."""


class FoundRecord(NamedTuple):
    """A greylist record that has not expired."""

    triplet: Triplet
    record: Record
    has_passed: bool
    """True if the record's last attempt passed."""

    def last_attempt(self) -> MailLogEntry:
        """Build a mail log entry that represents the record's last attempt as a deferral."""
        network, sender, recipient = (part.decode("utf-8", "surrogateescape") for part in self.triplet)
        reason = "early" if self.record.first < self.record.last else "new"
        client = network.partition("/")[0]
        return MailLogEntry(self.record.last / 1000, REJECTED, client, "", sender, recipient, reason=reason)

    def may_have_counted(self, entry: MailLogEntry) -> bool:
        """Return whether a logged attempt may belong to this record, even if its host's clock is hours off."""
        return abs(self.record.last / 1000 - entry.time) < SILENCE_SECONDS and self.has_client(entry.client)

    def has_client(self, client: str) -> bool:
        network = self.triplet.network.decode("utf-8", "surrogateescape")
        with suppress(Rejected):  # An imported record may have another kind of network.
            return client == network.partition("/")[0] or is_within(client, network)
        return False


class DeferredMail(NamedTuple):
    """A mail that greylisting has deferred."""

    deferral: MailLogEntry
    """The last attempt that was deferred."""
    attempts: int
    """The number of times that the mail was deferred."""
    passed: float = 0.0
    """The Unix time at which the mail passed, or 0."""
    waiting: FoundRecord | None = None
    """The greylist record of the mail, if it is still waiting."""
    has_other_pass: bool = False
    """True if mail with the same envelope later passed from another client, and so may have been this mail's retry."""
    is_fully_logged: bool = True
    """True if the mail's last deferral was found in a log, and the logs of all hosts reach back that far."""


class History:
    """The log entries and records that a search has found for one envelope."""

    def __init__(self) -> None:
        self.entries: list[MailLogEntry] = []
        self.records: dict[bytes, FoundRecord | None] = {}
        """The records by key. None means that a lookup found nothing."""

    def mails(self, logged_since: float) -> Iterator[DeferredMail]:
        """Yield the deferred mails. `logged_since` is the time from which the logs of all hosts are complete."""
        self.entries.sort(key=_order)
        is_logged = {found: self._is_logged(found) for found in self.records.values() if found}
        passed_records = [found for found in is_logged if found.has_passed]
        waiting_records = [found for found in is_logged if not found.has_passed]
        added = {found.last_attempt(): found for found in waiting_records if not is_logged[found]}
        passes = [entry.time for entry in self.entries if entry.action not in DEFERRALS]
        waits = _deferrals_by_wait([*self.entries, *added])
        for wait, deferrals in sorted(waits.items(), key=lambda item: item[0].last, reverse=True):
            last = deferrals[-1]
            # A waiting record belongs to the newest mail from its network.
            if waiting := next((found for found in waiting_records if found.may_have_counted(last)), None):
                waiting_records.remove(waiting)
            recorded = [count_deferrals(added[entry].record) for entry in deferrals if entry in added]
            mail = DeferredMail(last, attempts=max(len(deferrals) - len(recorded), sum(recorded)))
            if wait.has_passed:
                yield mail._replace(passed=min(wait.last, self._linked_retry(last, passed_records)))
                continue
            is_fully_logged = logged_since <= last.time and last not in added
            end = last.time + SILENCE_SECONDS
            next_pass = next((time for time in passes if last.time < time < end), 0.0)
            has_ended = any(
                _ends_wait(found, last, waiting, is_logged=is_logged[found])
                for found in passed_records
                # A record stores only its latest pass. Complete logs show whether there was one in time.
                if next_pass or not is_fully_logged or found.record.last / 1000 < end
            )
            if not has_ended:
                yield mail._replace(waiting=waiting, has_other_pass=bool(next_pass), is_fully_logged=is_fully_logged)
            elif next_pass:
                yield mail._replace(passed=next_pass)

    def _linked_retry(self, deferral: MailLogEntry, passed_records: list[FoundRecord]) -> float:
        """Return the time at which a retry of `deferral` passed, or infinity if no retry can be linked to it.

        This finds retries that only the greylist records connect to the deferral, for example through SPF. The record
        of such a retry inherits the time of the first attempt.
        """
        firsts = {found.record.first for found in passed_records if found.has_client(deferral.client)}
        linked = [found for found in passed_records if found.record.first in firsts]
        if len(linked) < 2:
            return math.inf
        passes = (entry for entry in self.entries if entry.time > deferral.time and entry.action not in DEFERRALS)
        return next((each.time for each in passes if any(found.has_client(each.client) for found in linked)), math.inf)

    def _is_logged(self, found: FoundRecord) -> bool:
        """Return whether the logs contain the record's last attempt, or a later one from its network."""
        since = found.record.last / 1000 - _CLOCK_MARGIN_SECONDS
        start = bisect_left(self.entries, (since, 0), key=_order)
        return any(found.has_client(entry.client) for entry in self.entries[start:])


def _order(entry: MailLogEntry) -> tuple[float, int]:
    return entry.time, entry.sequence


def _deferrals_by_wait(entries: list[MailLogEntry]) -> dict[MailWait, list[MailLogEntry]]:
    waits = OpenWaits()
    deferrals: dict[MailWait, list[MailLogEntry]] = {}
    for entry in sorted(entries, key=_order):
        list(waits.expire(entry.time))
        wait = waits.add("", entry)
        if wait and not wait.has_passed:
            deferrals.setdefault(wait, []).append(entry)
    return deferrals


def _ends_wait(passed: FoundRecord, deferral: MailLogEntry, waiting: FoundRecord | None, *, is_logged: bool) -> bool:
    """Return whether the record `passed` shows that the mail of `deferral` is no longer waiting.

    `waiting` is the mail's own record, if any. `is_logged` is whether the logs contain the last attempt of `passed`.
    """
    record = passed.record
    first = record.first / 1000
    if record.last / 1000 < deferral.time - _CLOCK_MARGIN_SECONDS:
        return False
    if passed.has_client(deferral.client) and first <= deferral.time + _CLOCK_MARGIN_SECONDS:
        return True
    # A retry that the greylist recognizes from another network inherits the time of the first attempt.
    if waiting and record.first == waiting.record.first:
        return True
    # Any other retry went through its own wait.
    return not is_logged and count_deferrals(record) > 0 and abs(first - deferral.time) < SILENCE_SECONDS
