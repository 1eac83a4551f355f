"""Groups the delivery attempts in the mail log by the deferred mail that they belong to. This module is pure.

The attempts of one mail form a "wait". The log has no message id, because Postfix queries the greylist before it
receives the message. The triplet is no substitute: the longest waits are those of mail whose retries the greylist did
not recognize. An attempt therefore continues a wait with the same sender and recipient if

1. it comes from a network or pool that has tried before; or
2. the greylist treated it as a retry; or
3. it is deferred as new, and either both clients have a mail server's name or neither does. This keeps a bot that
   forges a sender from lengthening the real sender's wait. Bounces have no sender to go by, and are not joined in this
   way.
"""

from __future__ import annotations

import json
import sys
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.envelope.addresses import plain_address
from raftcluster.mail.greylist.envelope.client_names import pool_of
from raftcluster.mail.greylist.envelope.idn import to_ascii_address
from raftcluster.mail.greylist.machine.rules import network_of, normal_recipient, normal_sender
from raftcluster.mail.maillog.entry import NOT_VERIFIED, REJECTED, MailLogEntry

REPORT_WAITS: Final = 75_000
"""Maximum number of deferred mails that a report tracks at a time. Each takes 650 bytes."""
REPORT_ORIGINS: Final = 64
"""Maximum number of networks and pools tracked per mail. Only botnets exceed this limit.

It also limits how many waits with the same sender and recipient are searched for a mail's earlier attempts.
"""


DEFERRALS: Final = (REJECTED, NOT_VERIFIED)
RETRY_HOURS: Final = 4
"""Number of hours without a retry after which a deferred mail counts as abandoned rather than waiting."""
SILENCE_SECONDS: Final = 48 * 3_600
"""Time without an attempt after which the next attempt counts as a different mail."""


@dataclass(slots=True, eq=False)
class MailWait:
    """The delivery attempts of one deferred mail to one recipient."""

    node: str
    began: float
    first: str
    """The client, client name, sender and recipient of the first attempt, as a JSON array.

    Only these fields are kept, because the whole log entry would take a kilobyte of memory.
    """
    pool: str
    """The registered domain of the first attempt's client name. Empty if that name is missing or generic."""
    last: float = 0.0
    attempts: int = 0
    has_passed: bool = False
    why: str = "retry"
    """The most serious cause of the delay: `retry`, `early`, `restarted`, `forgotten` or `unavailable`.

    `retry` means that the only cause is the sender's retry schedule.
    """
    origins: tuple[str, ...] = ()
    """The client networks and pools that attempts came from. Reports name the client by the first of them."""

    @property
    def seconds(self) -> int:
        """Seconds from the first attempt to the last."""
        return round(self.last - self.began)

    def add(self, entry: MailLogEntry, origins: list[str]) -> None:
        """Count an attempt. `origins` holds the client's pool, if it has one, followed by its network."""
        if entry.action not in DEFERRALS:
            self.has_passed = True
        elif entry.degraded and entry.reason not in ("new", "early"):
            self.why = "unavailable"
        elif self.attempts and self.why in ("retry", "early"):
            if entry.action == NOT_VERIFIED or entry.time - self.last < 1:  # Simultaneous attempts are all `new`.
                self.why = "early"
            else:
                self.why = "forgotten" if origins[-1] in self.origins else "restarted"
        self.attempts += 1
        self.last = max(self.last, entry.time)
        self.origins = tuple(dict.fromkeys((*self.origins, *origins)))[:REPORT_ORIGINS]


class OpenWaits:
    """Tracks the deferred mails that have not passed yet. Log entries must be added in chronological order."""

    def __init__(self) -> None:
        self._by_envelope: dict[int, list[MailWait]] = {}
        self._by_age: OrderedDict[MailWait, int] = OrderedDict()
        self.has_overflowed = False

    def __iter__(self) -> Iterator[MailWait]:
        return iter(self._by_age)

    def add(self, node: str, entry: MailLogEntry) -> MailWait | None:
        """Process a log entry. Return the wait that it starts, continues or ends, or None if it belongs to none."""
        envelope = hash(envelope_of(entry))
        if entry.action not in DEFERRALS and envelope not in self._by_envelope:
            return None
        pool = pool_of(entry.client_name, entry.client)
        origins = [pool, _network(entry.client)] if pool else [_network(entry.client)]
        wait = _find_wait(self._by_envelope.get(envelope, []), entry, pool, origins)
        if wait is not None:
            self._remove(wait)
        elif entry.action in DEFERRALS:
            first = json.dumps([entry.client, entry.client_name, entry.sender, entry.recipient])
            wait = MailWait(sys.intern(node), entry.time, first, pool)
        else:
            return None
        wait.add(entry, origins)
        if not wait.has_passed:
            self._by_age[wait] = envelope
            self._by_envelope.setdefault(envelope, []).append(wait)
        return wait

    def expire(self, now: float) -> Iterator[MailWait]:
        """Remove and yield the waits that have been idle for too long.

        While there are more than `REPORT_WAITS`, the least recently attempted ones are also removed and yielded.
        """
        while oldest := next(iter(self._by_age), None):
            if now - oldest.last < SILENCE_SECONDS:
                if len(self._by_age) <= REPORT_WAITS:
                    return
                self.has_overflowed = True
            self._remove(oldest)
            yield oldest

    def _remove(self, wait: MailWait) -> None:
        envelope = self._by_age.pop(wait)
        self._by_envelope[envelope].remove(wait)
        if not self._by_envelope[envelope]:
            del self._by_envelope[envelope]


def is_retry_overdue(last_attempt: float, now: float) -> bool:
    """Return True if a deferred mail has not been retried for `RETRY_HOURS`. The arguments are in seconds."""
    return now - last_attempt >= RETRY_HOURS * 3_600


def _find_wait(waits: list[MailWait], entry: MailLogEntry, pool: str, origins: list[str]) -> MailWait | None:
    """Return the latest wait that the entry belongs to, by the three rules in the module's docstring."""
    waits = waits[-REPORT_ORIGINS:]
    found = [each for each in waits if any(origin in each.origins for origin in origins)]
    alike = [each for each in waits if bool(each.pool) == bool(pool)]
    if not found and entry.reason in ("early", "waited"):
        found = alike or waits
    elif not found and entry.sender and entry.action in DEFERRALS:
        found = alike
    return found[-1] if found else None


def envelope_of(entry: MailLogEntry) -> tuple[bytes, bytes]:
    """Return the entry's sender and recipient, normalized so that they are equal for all attempts of the same mail."""
    try:
        return plain_address(normal_sender(entry.sender)), to_ascii_address(normal_recipient(entry.recipient))
    except Rejected:
        return ascii(entry.sender).encode(), ascii(entry.recipient).encode()


def _network(client: str) -> str:
    try:
        return network_of(client, 24, 64).decode()
    except Rejected:
        return client
