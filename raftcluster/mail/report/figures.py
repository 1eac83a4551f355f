"""The figures of the report, counted in one pass over the mail log.

The unit is a mail to one recipient, not an attempt. A mail is attributed to the hour and node of its first attempt,
wherever its last attempt arrives. The log is therefore read from some time before the period to some time after it.
"""

import heapq
import json
import math
import time
from bisect import bisect_left, bisect_right, insort
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from itertools import accumulate
from typing import Final

from raftcluster.internal.arguments import invalid
from raftcluster.mail.maillog.entry import GREYLISTING, PASSED, MailLogEntry
from raftcluster.mail.maillog.merge import Batches, Logged
from raftcluster.mail.maillog.waits import (
    DEFERRALS,
    REPORT_PASSES,
    SILENCE_SECONDS,
    MailWait,
    OpenWaits,
    is_retry_overdue,
)
from raftcluster.mail.report.rows import Counts, FirstAttempt, GreylistReport, Outcome, StoppedRow

REPORT_CLIENTS: Final = 30_000
"""Maximum number of clients tracked for the ranking of clients whose deferred mail never came back."""


WAIT_BOUNDS: Final = (60, 300, 600, 1_800, 3_600, 14_400)
HOURLY_SECONDS: Final = 3 * 86_400
"""Maximum length of a report period that gets an hourly breakdown."""
_QUARTER: Final = 900  # In every time zone, hours start at a multiple of this.


def greylist_report(
    logs: Callable[[float], Batches],
    *,
    since: float | None = None,
    until: float | None = None,
    limit: int = 10,
) -> GreylistReport:
    """Count the mail that greylisting has stopped and delayed. Days follow this process's time zone.

    Args:
        logs: The source of the mail logs: `node.logs`, `client.logs`, or `partial(read_logs, path)`.
        since: The start of the period, in seconds since the epoch. The default is the start of the log.
        until: The end of the period. The default is now.
        limit: The length of each ranking.

    Returns:
        The report as plain data. `GreylistReport` describes the keys.

    Raises:
        Rejected: The period or the limit is invalid.
    """
    now = time.time()
    for name, value in (("since", since), ("until", until)):
        if value is not None and (type(value) not in (int, float) or not value >= 0):
            raise invalid(name, value, "give seconds since the epoch")
    if type(limit) is not int or limit < 1:
        raise invalid("limit", limit, "give 1 or more")
    since = since or 0.0
    until = now if until is None else min(until, now)
    if since >= until:
        raise invalid("since", since, "give a time in the past, and before `until`")
    figures = _Figures(since, until, now, limit)
    waits = OpenWaits()
    passed = deque[tuple[MailWait, MailLogEntry]]()  # Counted later, because `waits` may still add to them.
    for node, entry in figures.read(logs(max(0.0, since - SILENCE_SECONDS))):
        for expired in waits.expire(entry.time):
            figures.add_wait(expired)
        wait = waits.add(node, entry)
        if wait is None:
            figures.add_pass(node, entry)
        elif entry.action not in DEFERRALS:
            passed.append((wait, entry))
            if len(passed) > REPORT_PASSES:
                figures.add_passed_wait(*passed.popleft())
        if entry.time > until + 3 * SILENCE_SECONDS:  # Mail servers give up after five days.
            break
    for passed_wait, entry in passed:
        figures.add_passed_wait(passed_wait, entry)
    for open_wait in waits:
        figures.add_wait(open_wait)
    figures.has_overflowed |= waits.has_overflowed
    return figures.values()


def local(seconds: float) -> datetime:
    """Convert a Unix time to a datetime in this process's time zone."""
    return datetime.fromtimestamp(seconds, UTC).astimezone()


class _Tally:
    """Counters for a group of mails: their outcomes, and how many seconds the delayed ones waited."""

    def __init__(self) -> None:
        self.outcomes = Counter[Outcome]()
        self.waits = Counter[int]()

    def update(self, other: _Tally) -> None:
        self.outcomes.update(other.outcomes)
        self.waits.update(other.waits)

    def values(self) -> Counts:
        seconds = sorted(self.waits)
        ranks = list(accumulate(self.waits[each] for each in seconds))

        def wait(percent: int) -> int | None:
            return seconds[bisect_left(ranks, math.ceil(ranks[-1] * percent / 100))] if ranks else None

        return {
            "mails": self.outcomes.total(),
            "at_once": self.outcomes["at_once"],
            "delayed": self.outcomes["delayed"],
            "waiting": self.outcomes["waiting"],
            "stopped": self.outcomes["stopped"],
            "median_wait": wait(50),
            "p95_wait": wait(95),
            "longest_wait": wait(100),
        }


class _Figures:
    def __init__(self, since: float, until: float, now: float, limit: int) -> None:
        self._since = since
        self._until = until
        self._now = now
        self._limit = limit
        self._oldest = until
        # Keyed by (node, quarter of an hour).
        self._tallies = defaultdict[tuple[str, int], _Tally](_Tally)
        self._reasons = Counter[str]()
        self._causes = Counter[str]()
        self._longest: list[tuple[int, MailWait]] = []
        self._waiting: list[tuple[int, MailWait]] = []
        # For each client: its number of mails, its number of attempts, and its latest mail.
        self._stopped: dict[str, tuple[int, int, MailWait]] = {}
        self._silent: dict[str, str] = {}
        self._lost = 0
        self.has_overflowed = False

    def read(self, batches: Batches) -> Iterator[Logged]:
        """Yield the greylist's log entries, and record any gaps in the log."""
        for entries, notices in batches:
            self._silent.update(notices)
            for each in entries:
                if each.entry.time < self._oldest:
                    self._oldest = each.entry.time
                if each.entry.category == GREYLISTING:
                    yield each
                elif each.entry.time >= self._since:
                    self._lost += each.entry.lost

    def add_pass(self, node: str, entry: MailLogEntry) -> None:
        if entry.reason != "authenticated" and self._count(node, entry.time, "at_once"):  # That mail is outgoing.
            is_undecided = entry.degraded and entry.action == PASSED
            self._reasons["training" if entry.seconds_left else "unavailable" if is_undecided else entry.reason] += 1

    def add_passed_wait(self, wait: MailWait, entry: MailLogEntry) -> None:
        """Count a mail that was deferred, and has passed with `entry`."""
        if entry.reason != "waited" and wait.attempts == 1:  # The next MX address took it, so it was never queued.
            self.add_pass(wait.node, entry._replace(time=wait.began))
        elif tally := self._count(wait.node, wait.began, "delayed"):
            tally.waits[wait.seconds] += 1
            self._causes[wait.why] += 1
            self._rank(self._longest, wait)

    def add_wait(self, wait: MailWait) -> None:
        """Count a mail that has not passed."""
        if not is_retry_overdue(wait.last, self._now):
            if self._count(wait.node, wait.began, "waiting"):
                self._rank(self._waiting, wait)
        elif self._count(wait.node, wait.began, "stopped"):
            client = wait.origins[0]
            mails, attempts, _ = self._stopped.get(client, (0, 0, wait))
            self._stopped[client] = mails + 1, attempts + wait.attempts, wait
            if len(self._stopped) > REPORT_CLIENTS:  # Evict the clients with the least mail.
                ranked = sorted(self._stopped.items(), key=lambda each: (each[1][0], bool(each[1][2].pool)))
                self._stopped = dict(ranked[len(ranked) // 2 :])
                self.has_overflowed = True

    def _rank(self, ranking: list[tuple[int, MailWait]], wait: MailWait) -> None:
        """Insert a mail into a ranking by longest wait, preferring mail servers on ties, and trim it to the limit."""
        ranked = (wait.seconds, wait)
        if len(ranking) < self._limit or _place(ranked) < _place(ranking[-1]):
            insort(ranking, ranked, key=_place)
            del ranking[self._limit :]

    def _count(self, node: str, began: float, outcome: Outcome) -> _Tally | None:
        """Count a mail and return its tally, or return None if the mail is outside the period."""
        if not self._since <= began < self._until:
            return None
        tally = self._tallies[node, int(began // _QUARTER)]
        tally.outcomes[outcome] += 1
        return tally

    def values(self) -> GreylistReport:
        total = _Tally()
        nodes = defaultdict[str, _Tally](_Tally)
        for (node, _), tally in sorted(self._tallies.items()):
            total.update(tally)
            nodes[node].update(tally)
        spread = Counter(bisect_right(WAIT_BOUNDS, seconds) for seconds in total.waits.elements())
        since = max(self._since, self._oldest) if self._tallies else self._since or self._until
        hours = self._series(since, "%Y-%m-%d %H:00") if self._until - since <= HOURLY_SECONDS else []
        return {
            "since": since,
            "until": self._until,
            "zone": local(self._until).tzname(),
            "total": total.values(),
            "days": [{"day": day, **counts} for day, counts in self._series(since, "%Y-%m-%d")],
            "hours": [{"hour": hour, **counts} for hour, counts in hours],
            "nodes": [{"node": node, **tally.values()} for node, tally in nodes.items()],
            "reasons": dict(self._reasons.most_common()),
            "causes": dict(self._causes.most_common()),
            "waits": [{"below": bound, "mails": spread[n]} for n, bound in enumerate((*WAIT_BOUNDS, None))],
            "longest": [
                {**_mail(each), "seconds": seconds, "attempts": each.attempts, "why": each.why}
                for seconds, each in self._longest
            ],
            "waiting": [{**_mail(each), "attempts": each.attempts} for _, each in self._waiting],
            "stopped_servers": self._ranking(are_servers=True),
            "stopped_others": self._ranking(are_servers=False),
            "silent": {node: reason for node, reason in self._silent.items() if reason},
            "lost": self._lost,
            "approximate": self.has_overflowed,
        }

    def _series(self, since: float, form: str) -> list[tuple[str, Counts]]:
        """Return (label, counts) for each day or hour, depending on the `strftime` format `form`.

        Days or hours without mail are included too, but only for the last year of the period.
        """
        rows = defaultdict[str, _Tally](_Tally)
        if self._tallies:
            hours = range(int(max(since, self._until - 366 * 86_400)), int(self._until), 3_600)
            rows.update({f"{local(hour):{form}}": _Tally() for hour in hours})
        for (_, quarter), tally in self._tallies.items():
            rows[f"{local(quarter * _QUARTER):{form}}"].update(tally)
        return [(label, rows[label].values()) for label in sorted(rows)]

    def _ranking(self, *, are_servers: bool) -> list[StoppedRow]:
        found = (each for each in self._stopped.values() if bool(each[2].pool) == are_servers)
        return [
            {"origin": wait.origins[0], "mails": mails, "attempts": attempts, **_mail(wait)}
            for mails, attempts, wait in heapq.nlargest(self._limit, found, key=lambda each: (*each[:2], each[2].last))
        ]


def _place(ranked: tuple[int, MailWait]) -> tuple[int, bool]:
    seconds, wait = ranked
    return -seconds, not wait.pool


def _mail(wait: MailWait) -> FirstAttempt:
    client, name, sender, recipient = json.loads(wait.first)
    return {
        "node": wait.node,
        "time": wait.began,
        "client": client,
        "client_name": name,
        "sender": sender,
        "recipient": recipient,
    }
