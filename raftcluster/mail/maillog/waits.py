"""Groups the delivery attempts in the mail log by the deferred mail that they belong to. This module is pure.

The attempts of one mail form a "wait". The log has no message id, because Postfix queries the greylist before it
receives the message. The triplet is no substitute: the longest waits are those of mail whose retries the greylist did
not recognize. An attempt therefore continues a wait with the same sender and recipient if

1. it comes from a network or pool that has tried before; or
2. it comes moments later over the other IP version, with the same HELO name, as from a dual-stack host; or
3. the greylist treated it as a retry; or
4. it is deferred as new, and either both clients have a mail server's name or neither does. This keeps a bot that
   forges a sender from lengthening the real sender's wait. Bounces have no sender to go by, and are not joined in this
   way.

Several log entries can be one attempt: see `attempts.py`.
"""

import json
import re
import sys
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from json.encoder import encode_basestring_ascii
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.envelope.addresses import plain_address, recipient_forms, simple_sender
from raftcluster.mail.greylist.envelope.client_names import pool_of
from raftcluster.mail.greylist.machine.rules import network_of, normal_sender
from raftcluster.mail.maillog.attempts import SKEW_SECONDS, WALK_PAUSE_SECONDS, Sessions
from raftcluster.mail.maillog.entry import NOT_VERIFIED, REJECTED, MailLogEntry

REPORT_WAITS: Final = 75_000
"""Maximum number of deferred mails that a report tracks at a time. Each takes about 750 bytes."""
REPORT_PASSES: Final = 2_000
"""Number of passed mails that are kept for deferrals which clock skew has put after the pass."""
REPORT_ORIGINS: Final = 64
"""Maximum number of networks and pools tracked per mail. Only botnets exceed this limit.

It also limits how many waits with the same sender and recipient are searched for a mail's earlier attempts.
"""


DEFERRALS: Final = (REJECTED, NOT_VERIFIED)
RETRY_REASONS: Final = ("early", "waited")
"""The reasons that the greylist gives for an attempt that it treats as a retry."""
RETRY_HOURS: Final = 4
"""Number of hours without a retry after which a deferred mail counts as abandoned rather than waiting."""
SILENCE_SECONDS: Final = 48 * 3_600
"""Time without an attempt after which the next attempt counts as a different mail."""
_RECENT_MAILS: Final = 4_096  # Size of the caches. Each session of a mail repeats its envelope, and often its client.
_OCTET: Final = "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4: Final = re.compile(rf"({_OCTET}\.{_OCTET}\.{_OCTET})\.{_OCTET}")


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
    """The registered domain of the sending host's name. Empty if that name is missing or generic, as a bot's is."""
    last: float = 0.0
    has_passed: bool = False
    origins: tuple[str, ...] = ()
    """The client networks and pools that attempts came from. Reports name the client by the first of them."""
    _greeting: int = 0  # Hash of the latest session's HELO name and IP version, or 0 without a name.
    sessions: Sessions = field(default_factory=Sessions)

    @property
    def attempts(self) -> int:
        """The number of delivery attempts. A walk over the MX hosts counts as one."""
        return self.sessions.count_attempts()

    @property
    def why(self) -> str:
        """The most serious cause of the delay: `retry`, `early`, `restarted`, `forgotten` or `unavailable`.

        `retry` means that the only cause is the sender's retry schedule.
        """
        return self.sessions.summary().why

    @property
    def seconds(self) -> int:
        """Seconds from the first attempt to the last."""
        return self.sessions.seconds()

    def add(self, node: str, entry: MailLogEntry, pool: str, origins: list[str]) -> None:
        """Add a log entry. `origins` holds the client's pool, if it has one, followed by its network."""
        if self.is_begun_by(node, entry):
            self.node = sys.intern(node)
            self.first = _describe(entry)
        if pool and not self.pool and self.is_other_address(entry, origins[-1]):
            # Many mail servers have a verified name for only one of their addresses.
            self.pool = pool
            self.origins = tuple(dict.fromkeys((pool, *self.origins)))[:REPORT_ORIGINS]
        self.sessions.add(node, entry, origins)
        self._greeting = _hash_greeting(entry.helo, ":" in origins[-1])
        self.has_passed |= entry.action not in DEFERRALS
        if entry.time > self.last:
            self.last = entry.time
        for origin in origins:
            if origin not in self.origins and len(self.origins) < REPORT_ORIGINS:
                self.origins += (origin,)

    def is_begun_by(self, node: str, entry: MailLogEntry) -> bool:
        """Return True if this is the mail's first session, which comes late because its host's clock is ahead."""
        is_candidate = entry.reason == "new" and node != self.node and entry.time - self.began < SKEW_SECONDS
        return is_candidate and self.sessions.lacks_beginning()

    def is_other_address(self, entry: MailLogEntry, network: str) -> bool:
        """Return True if the host of the latest session continues its walk over the other IP version."""
        is_recent = entry.time - self.last <= WALK_PAUSE_SECONDS
        return is_recent and self._greeting != 0 and self._greeting == _hash_greeting(entry.helo, ":" not in network)


class OpenWaits:
    """Tracks the deferred mails that have not passed yet. Log entries must be added in chronological order."""

    def __init__(self) -> None:
        self._by_envelope: dict[int, list[MailWait]] = {}
        self._by_age: OrderedDict[MailWait, int] = OrderedDict()
        # The mails that have just passed, by envelope and oldest first, each with the node at which it passed.
        self._passed: OrderedDict[int, tuple[MailWait, str]] = OrderedDict()
        self.has_overflowed = False

    def __iter__(self) -> Iterator[MailWait]:
        return iter(self._by_age)

    def add(self, node: str, entry: MailLogEntry) -> MailWait | None:
        """Process a log entry. Return the wait that it starts, continues or ends, or None if it belongs to none.

        A host whose clock is ahead may add a deferral to a wait for up to `SKEW_SECONDS` after it has passed.
        """
        envelope = hash(envelope_of(entry))
        if entry.action not in DEFERRALS and envelope not in self._by_envelope:
            return None
        pool = pool_of(entry.client_name, entry.client) if entry.client_name else ""
        origins = [pool, _network(entry.client)] if pool else [_network(entry.client)]
        if passed := self._find_passed(envelope, node, entry, origins):
            passed.add(node, entry, pool, origins)
            return passed
        wait = _find_wait(self._by_envelope.get(envelope, []), entry, pool, origins)
        if wait is not None:
            self._remove(wait)
        elif entry.action in DEFERRALS:
            wait = MailWait(sys.intern(node), entry.time, _describe(entry), pool)
        else:
            return None
        wait.add(node, entry, pool, origins)
        if wait.has_passed:
            self._remember_pass(envelope, wait, node)
        else:
            self._by_age[wait] = envelope
            self._by_envelope.setdefault(envelope, []).append(wait)
        return wait

    def candidates(self, entry: MailLogEntry) -> list[MailWait]:
        """Return the open waits among which `add` would look for the entry's mail."""
        return self._by_envelope.get(hash(envelope_of(entry)), [])[-REPORT_ORIGINS:]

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

    def _remember_pass(self, envelope: int, wait: MailWait, node: str) -> None:
        self._passed[envelope] = wait, node
        self._passed.move_to_end(envelope)
        if len(self._passed) > REPORT_PASSES:
            self._passed.popitem(last=False)

    def _find_passed(self, envelope: int, node: str, entry: MailLogEntry, origins: list[str]) -> MailWait | None:
        """Return the mail that has just passed at another node, if this deferral must have preceded the pass."""
        if entry.action not in DEFERRALS or envelope not in self._passed:
            return None
        wait, passed_at = self._passed[envelope]
        if node == passed_at or entry.time - wait.last >= SKEW_SECONDS:
            return None
        if _with_origin([wait, *self._by_envelope.get(envelope, [])[-REPORT_ORIGINS:]], origins) != [wait]:
            return None
        return wait if entry.reason == "early" or wait.is_begun_by(node, entry) else None

    def _remove(self, wait: MailWait) -> None:
        envelope = self._by_age.pop(wait)
        self._by_envelope[envelope].remove(wait)
        if not self._by_envelope[envelope]:
            del self._by_envelope[envelope]


def is_retry_overdue(last_attempt: float, now: float) -> bool:
    """Return True if a deferred mail has not been retried for `RETRY_HOURS`. The arguments are in seconds."""
    return now - last_attempt >= RETRY_HOURS * 3_600


def _find_wait(waits: list[MailWait], entry: MailLogEntry, pool: str, origins: list[str]) -> MailWait | None:
    """Return the latest wait that the entry belongs to, by the rules in the module's docstring."""
    if not waits:
        return None
    if origins[-1] in waits[-1].origins:  # Fast path for most retries.
        return waits[-1]
    waits = waits[-REPORT_ORIGINS:]
    if found := _with_origin(waits, origins):
        return found[-1]
    found = [each for each in waits if each.is_other_address(entry, origins[-1])]
    alike = [each for each in waits if bool(each.pool) == bool(pool)]
    if not found and entry.reason in RETRY_REASONS:
        # With clock skew, the mail's own first session may be yet to come, and the open wait may be a forger's.
        found = alike or [each for each in waits if each.sessions.may_share_record(entry)]
    elif not found and entry.sender and entry.action in DEFERRALS:
        found = alike
    return found[-1] if found else None


def _with_origin(waits: list[MailWait], origins: list[str]) -> list[MailWait]:
    wanted = set(origins)
    return [each for each in waits if not wanted.isdisjoint(each.origins)]


def _hash_greeting(helo: object, is_ipv6: bool) -> int:
    """Return 0 if there is no HELO name. A program's own record may have None, NaN or another placeholder there."""
    return hash((helo, is_ipv6)) if isinstance(helo, str) and helo else 0


def _describe(entry: MailLogEntry) -> str:
    """Return the value of `MailWait.first`."""
    fields = entry.client, entry.client_name, entry.sender, entry.recipient
    try:  # This is faster than `json.dumps`, but takes only strings.
        return f"[{','.join(map(encode_basestring_ascii, fields))}]"
    except TypeError:  # A program's own record may have None.
        return json.dumps(fields)


def envelope_of(entry: MailLogEntry) -> tuple[bytes, bytes]:
    """Return the entry's sender and recipient, normalized so that they are equal for all attempts of the same mail."""
    return _normal_envelope(entry.sender, entry.recipient)


@lru_cache(maxsize=_RECENT_MAILS)
def _normal_envelope(sender: str, recipient: str) -> tuple[bytes, bytes]:
    try:
        return simple_sender(sender) or plain_address(normal_sender(sender)), recipient_forms(recipient).in_ascii
    except Rejected:
        return ascii(sender).encode(), ascii(recipient).encode()


@lru_cache(maxsize=_RECENT_MAILS)
def _network(client: str) -> str:
    if address := _IPV4.fullmatch(client):  # Fast path: most bots are not in any cache, and `ipaddress` is slow.
        return f"{address[1]}.0/24"
    try:
        return network_of(client, 24, 64).decode()
    except Rejected:
        return client
