"""Checks the report against the actual delivery attempts of the senders in `walkers.py`."""

import time
from collections import Counter
from collections.abc import Callable

from raftcluster import greylist_report
from raftcluster.mail.maillog.merge import Batch, Logged
from raftcluster.mail.report.rows import OUTCOMES, GreylistReport
from tests.mail.weeks.desk_site import DAY, DeskSite
from tests.mail.weeks.walkers import TrueMail

Expect = Callable[[object, str, object], None]
CLOCK_SKEWS = (0, -3, 3, -100, 100)
"""Seconds by which the second host's clock is ahead."""
MARGIN_SECONDS = 30
"""Real time passes between an answer and the test's look at the clock."""


def judge_report(site: DeskSite, mails: list[TrueMail], expect: Expect) -> None:
    """Check the report on each envelope, as it would read a day from now."""
    shift = time.time() - site.now() / 1000 - DAY
    logs = [list(node.maillog.read()) for node in site.cluster]
    for envelope in sorted({(mail.sender, mail.recipient) for mail in mails}):
        truth = [mail for mail in mails if (mail.sender, mail.recipient) == envelope]
        for skew in CLOCK_SKEWS if all(map(_has_cluster_times, truth)) else [0]:
            entries = [
                Logged(str(at), entry._replace(time=entry.time + shift + at * skew))
                for at, log in enumerate(logs)
                for entry in log
                if (entry.sender, entry.recipient) == envelope
            ]
            batch = Batch(sorted(entries, key=lambda each: each.entry.time), [])
            _compare(greylist_report(lambda _, batch=batch: [batch]), truth, skew, expect)


def _has_cluster_times(mail: TrueMail) -> bool:
    """Return whether one record has timed all sessions. Otherwise, the hosts' clocks are all that the log has."""
    return all(session.rule in ("early", "waited") for session in mail.sessions[1:])


def _outcome(mail: TrueMail) -> str:
    if not mail.has_passed:
        return "stopped"
    return "delayed" if len(mail.attempts) > 1 else "at_once"


def _compare(report: GreylistReport, truth: list[TrueMail], skew: int, expect: Expect) -> None:
    example = (skew, truth, report["total"], report["longest"], report["stopped_servers"], report["stopped_others"])
    outcomes = Counter({outcome: report["total"][outcome] for outcome in OUTCOMES})
    expect(outcomes == Counter(map(_outcome, truth)), "the report counts each mail once, by its outcome", example)
    hosts = {row["node"]: row["mails"] for row in report["nodes"]}
    expect(hosts == Counter(str(mail.sessions[0].at) for mail in truth), "a mail counts for its first host", example)
    for rows, is_forged in ((report["stopped_servers"], False), (report["stopped_others"], True)):
        attempts = [len(mail.attempts) for mail in truth if not mail.has_passed and mail.is_forged == is_forged]
        expect([row["attempts"] for row in rows] == attempts, "servers and bots have their own attempts", example)
    delayed = [mail for mail in truth if _outcome(mail) == "delayed"]
    # These servers retry within the window and from the same host, so a retry fails only by being early.
    causes = Counter("early" if len(mail.attempts) > 2 else "retry" for mail in delayed)
    expect(report["causes"] == causes, "only an early retry is called early", example)
    for row, mail in zip(report["longest"], delayed, strict=False):
        expect(row["attempts"] == len(mail.attempts), "a walk is one attempt", example)
        seconds = (mail.sessions[-1].time - mail.sessions[0].time) / 1000
        expect(abs(row["seconds"] - seconds) < MARGIN_SECONDS, "a wait has its true length", example)
