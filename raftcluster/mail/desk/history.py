"""Groups the logged attempts from one sender to one recipient into deferred mails. This module is pure.

The grouping is that of the report (`maillog.waits`). Greylist records add only what a missing log would hide: that a
mail is waiting, or that it has passed.

The log has no message id, so a second mail with the same envelope within 48 hours can look like a retry. And if a bot
in an automatically allowed network forges a waiting sender, the mail counts as passed here, although the real one still
waits. Its retry passes as usual.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple

from raftcluster.mail.desk.evidence import CLOCK_MARGIN_SECONDS, Attempt, FoundRecord
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.waits import RETRY_REASONS, MailWait, OpenWaits


class DeferredMail(NamedTuple):
    """A mail that greylisting has deferred."""

    attempts: list[Attempt]
    """Its deferrals, oldest first, followed by its pass if a log has that."""
    is_from_server: bool
    """True if the client has a mail server's name."""
    passed: float = 0.0
    """The Unix time at which the mail passed, or 0."""
    waiting: FoundRecord | None = None
    """The greylist record of `main_deferral`, if the mail is still waiting."""

    @property
    def deferrals(self) -> list[Attempt]:
        return [attempt for attempt in self.attempts if attempt.is_deferral]

    @property
    def main_deferral(self) -> Attempt:
        """The deferral that a click acts on: the last one that passed SPF, since others may be forged, or the last."""
        deferrals = self.deferrals
        return next((each for each in reversed(deferrals) if each.entry.spf == "pass"), deferrals[-1])


def deferred_mails(attempts: list[Attempt], records: list[FoundRecord]) -> list[DeferredMail]:
    """Return the deferred mails of one envelope. A pass that follows no deferral is left out."""
    attempts = sorted(attempts, key=_order)
    groups = _group(attempts)
    # A record has no client name, so it could be grouped with a bot's attempts by mistake.
    groups |= _group(each.last_attempt() for each in records if not each.has_passed and not each.is_in(attempts))
    return [_with_outcome(DeferredMail(group, bool(wait.pool)), records) for wait, group in groups.items()]


def _order(attempt: Attempt) -> tuple[float, int]:
    return attempt.entry.time, attempt.entry.sequence


def _group(attempts: Iterable[Attempt]) -> dict[MailWait, list[Attempt]]:
    waits = OpenWaits()
    groups: dict[MailWait, list[Attempt]] = {}
    for attempt in sorted(attempts, key=_order):
        entry = attempt.entry
        list(waits.expire(entry.time))
        is_passed_retry = not attempt.is_deferral and entry.reason in RETRY_REASONS
        if is_passed_retry and not any(_is_retry(entry, groups[wait]) for wait in waits.candidates(entry)):
            # Its first attempt may be in a missing log, or have passed in training. It must not end a forger's wait.
            entry = entry._replace(reason="")
        if wait := waits.add(attempt.host, entry):
            groups.setdefault(wait, []).append(attempt)
    # Clock skew can put a deferral after the pass.
    return {wait: sorted(group, key=lambda each: not each.is_deferral) for wait, group in groups.items()}


def _is_retry(entry: MailLogEntry, deferrals: list[Attempt]) -> bool:
    """Return whether the delay that was logged with the pass `entry` fits the mail with these sorted `deferrals`."""
    began = entry.time - entry.delayed_seconds
    first = deferrals[0].entry
    has_begun_before = first.reason == "early" and began < first.time
    at = bisect_right(deferrals, began - CLOCK_MARGIN_SECONDS, key=lambda each: each.entry.time)
    return has_begun_before or (at < len(deferrals) and deferrals[at].entry.time < began + CLOCK_MARGIN_SECONDS)


def _with_outcome(mail: DeferredMail, records: list[FoundRecord]) -> DeferredMail:
    attempts = mail.attempts
    last = attempts[-1].entry
    if not attempts[-1].is_deferral:
        return mail._replace(passed=last.time)
    own = [each for each in records if each.has_client(last.client)]
    # The record of a retry from another network inherits the time of the first attempt.
    firsts = {each.record.first for each in own}
    if passes := [time for each in records if each.record.first in firsts and (time := each.pass_after(last.time))]:
        return mail._replace(passed=min(passes))
    waiting = next((each for each in own if not each.has_passed), None)
    if waiting and waiting.has_retry_after(attempts):
        attempts = [*attempts, waiting.last_attempt()]
    if (client := mail.main_deferral.entry.client) != last.client:
        waiting = next((each for each in records if each.has_client(client) and not each.has_passed), None)
    return mail._replace(attempts=attempts, waiting=waiting)
