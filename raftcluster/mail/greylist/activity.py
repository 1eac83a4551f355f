"""In-memory statistics about a node's recent checks.

The counters feed the metrics, and the status page shows the rates and the waiting senders. Members exchange ages
instead of timestamps, so that their wall clocks need not agree.
"""

import math
import threading
import time
import zlib
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Final, NotRequired, TypedDict

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.envelope.addresses import plain_address
from raftcluster.mail.greylist.hashable import hashable_mail
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import DEFER, normal_recipient, normal_sender
from raftcluster.mail.greylist.reasons import EARLY, KNOWN, NEW, WAITED
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.text import printable
from raftcluster.status import Deferral, Rates, WaitingRow

ACTIVITY_SECONDS: Final = 310
"""How long per-second counts are kept: enough for five minutes of ten-second averages."""
ACTIVITY_DEFERRALS: Final = 100
"""Maximum number of recent deferrals that each node keeps, and that the status page lists."""
ACTIVITY_PASSES: Final = 1_000
"""Number of recent passes that are kept, so that the status page can omit deferrals whose mail has since passed."""
ACTIVITY_WAIT_SECONDS: Final = 4 * 3_600
"""Time without a retry after which deferred mail counts as abandoned, as in the mail log's report."""


NO_VERDICT: Final = "none"
"""The action label for requests that received no verdict."""
_NOT_FAILURES: Final = (Rejected.code, "unended")
"""Reasons for a missing verdict that say nothing about the node: an invalid argument, and an unfinished request."""
_BY_RECORD = (NEW, EARLY, WAITED, KNOWN)
"""Verdict reasons that come from a record, and therefore show that the cluster is working."""


class LatestChecks(TypedDict):
    """The recent deferrals and passes that a node remembers."""

    deferrals: list[Deferral]
    passes: list[tuple[int, float]]
    """(envelope hash, seconds since it passed) for each passed mail."""
    horizon: float
    """The number of seconds into the past for which `passes` has lost no entry to its size limit."""
    uptime: NotRequired[float]
    """The seconds since the node started. It remembers no earlier check."""


class Activity:
    """Counts this node's checks, and remembers the most recent ones. Thread-safe.

    The `add` methods are on the path of every check, so as much work as possible is left to the methods that read.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._started = clock()
        self._lock = threading.RLock()  # Reentrant, because a signal handler may call in during a call.
        self._counts: defaultdict[tuple[str, str, bool], int] = defaultdict(int)
        # Degraded verdicts that workers issued while they were waiting for this node to start.
        self._before_start = 0
        # [second, checks, deferrals] for each second in which mail was checked.
        self._seconds: deque[list[int]] = deque(maxlen=ACTIVITY_SECONDS + 1)
        self._deferrals: deque[tuple[float, Mail, Verdict]] = deque(maxlen=ACTIVITY_DEFERRALS)
        self._passes: deque[tuple[float, Mail]] = deque(maxlen=ACTIVITY_PASSES)

    def add(self, mail: Mail, verdict: Verdict) -> None:
        """Count a single check. Equivalent to `add_many` with a batch of one, at half the cost."""
        with self._lock:
            now = self._clock()
            self._counts[verdict.action, verdict.reason, verdict.degraded] += 1
            if verdict.action == DEFER:
                self._deferrals.append((now, mail, verdict))
            else:
                self._passes.append((now, mail))
            self._add_to_second(int(now), 1, verdict.action == DEFER)

    def add_many(self, mails: Sequence[Mail], verdicts: Sequence[Verdict]) -> None:
        """Count the checks of a batch."""
        counts = self._counts
        deferrals = self._deferrals
        passes = self._passes
        deferred = 0
        with self._lock:
            now = self._clock()
            for mail, verdict in zip(mails, verdicts, strict=True):
                counts[verdict.action, verdict.reason, verdict.degraded] += 1
                if verdict.action == DEFER:
                    deferred += 1
                    deferrals.append((now, mail, verdict))
                else:
                    passes.append((now, mail))
            self._add_to_second(int(now), len(mails), deferred)

    def add_undecided(self, action: str, reason: str, is_degraded: bool, count: int, *, is_before_start: bool) -> None:
        """Count verdicts that a worker issued without the node.

        These verdicts are not included in the rates, because their mails and times are unknown.
        """
        with self._lock:
            self._counts[action, reason, is_degraded] += count
            if is_before_start and is_degraded:
                self._before_start += count

    def add_unanswered(self, reason: str, count: int) -> None:
        """Count requests that received no verdict at all, regardless of how they arrived.

        They count as degraded, unless the reason is one of `_NOT_FAILURES`.
        """
        with self._lock:
            self._counts[NO_VERDICT, reason, reason not in _NOT_FAILURES] += count

    def _add_to_second(self, second: int, checks: int, deferrals: int) -> None:
        if not self._seconds or (last := self._seconds[-1])[0] != second:
            self._seconds.append([second, checks, deferrals])
        else:
            last[1] += checks
            last[2] += deferrals

    def counts(self) -> dict[tuple[str, str, bool], int]:
        """Return the number of checks since startup, keyed by (action, reason, degraded)."""
        with self._lock:
            return dict(self._counts)

    def decided(self) -> tuple[int, int]:
        """Return how many checks since startup were decided by a record, and how many failed.

        A check failed if it was answered without the cluster, or not at all. The alarms are derived from these numbers.
        A restart is not a fault, so verdicts that workers issued during it are excluded.
        """
        with self._lock:
            counts = [(reason, degraded, count) for (_, reason, degraded), count in self.counts().items()]
            before_start = self._before_start
        return (
            sum(count for reason, degraded, count in counts if not degraded and reason in _BY_RECORD),
            sum(count for reason, degraded, count in counts if degraded and reason != Rejected.code) - before_start,
        )

    def rates(self) -> Rates:
        """Return the per-second counts of `checks` and `deferrals` over the last `ACTIVITY_SECONDS`, oldest first."""
        with self._lock:
            first = int(self._clock()) - ACTIVITY_SECONDS
            seconds = list(self._seconds)
        checks = [0] * ACTIVITY_SECONDS
        deferrals = [0] * ACTIVITY_SECONDS
        for second, checked, deferred in seconds:
            if 0 <= second - first < ACTIVITY_SECONDS:
                checks[second - first] = checked
                deferrals[second - first] = deferred
        return {"checks": checks, "deferrals": deferrals}

    def latest(self) -> LatestChecks:
        """Return the latest `deferrals` and `passes`, for `waiting_senders`."""
        with self._lock:
            now = self._clock()
            deferrals = list(self._deferrals)
            passes = list(self._passes)
        deferrals = [(at, hashable_mail(mail), verdict) for at, mail, verdict in deferrals]
        passes = [(at, hashable_mail(mail)) for at, mail in passes]
        return {
            "deferrals": [
                {
                    "envelope": _envelope(mail.sender, mail.recipient),
                    "age": now - at,
                    "sender": printable(mail.sender),
                    "recipient": printable(mail.recipient),
                    "client": printable(mail.client),
                    "client_name": printable(mail.client_name or ""),
                    "reason": verdict.reason,
                    "seconds_left": max(0, math.ceil(at + verdict.seconds_left - now)),
                }
                for at, mail, verdict in deferrals
            ],
            "passes": [(_envelope(mail.sender, mail.recipient), now - at) for at, mail in passes],
            "horizon": now - passes[0][0] if len(passes) == self._passes.maxlen else ACTIVITY_WAIT_SECONDS,
            "uptime": now - self._started,
        }


def waiting_senders(latest: Mapping[str, LatestChecks]) -> list[WaitingRow]:
    """Return the deferrals whose mail has not passed at any member since, newest first.

    `latest` maps each member's name to its result of `Activity.latest`. A deferral that is older than some member's
    `horizon` is omitted, because that member may have let the mail pass and no longer remember it. At most
    `ACTIVITY_DEFERRALS` are returned.
    """
    horizon = min([ACTIVITY_WAIT_SECONDS, *(each["horizon"] for each in latest.values())])
    attempts: list[tuple[float, int, WaitingRow | None]] = []
    for each in latest.values():
        attempts.extend((age, envelope, None) for envelope, age in each["passes"])
    for name, each in latest.items():
        for row in each["deferrals"]:
            attempts.append((row["age"], row["envelope"], {**row, "node": name}))
    newest: dict[int, WaitingRow | None] = {}
    for age, envelope, deferral in sorted(attempts, key=lambda attempt: attempt[0]):
        if age <= horizon:
            newest.setdefault(envelope, deferral)
    return [each for each in newest.values() if each][:ACTIVITY_DEFERRALS]


def complete_seconds(latest: Mapping[str, LatestChecks], waiting: list[WaitingRow]) -> float:
    """Return how far back, in seconds, the list `waiting` is known to be complete.

    `waiting` is the result of `waiting_senders(latest)`.
    """
    lists = [[row["age"] for row in waiting], *([row["age"] for row in each["deferrals"]] for each in latest.values())]
    cuts = [max(ages) for ages in lists if len(ages) >= ACTIVITY_DEFERRALS]
    cuts += [each["uptime"] for each in latest.values() if "uptime" in each]
    return min([ACTIVITY_WAIT_SECONDS, *(each["horizon"] for each in latest.values()), *cuts])


@lru_cache(2 * ACTIVITY_PASSES)
def _envelope(sender: str | bytes, recipient: str | bytes) -> int:
    """Hash the sender and recipient, so that a message and its retries get the same value, even from another client."""
    try:
        return zlib.crc32(plain_address(normal_sender(sender)) + b"\0" + plain_address(normal_recipient(recipient)))
    except Rejected:
        return zlib.crc32(ascii((sender, recipient)).encode())
