"""Formats a deferred mail as a row of the help desk's page. This module is pure."""

from typing import Final, Literal

from raftcluster.mail.desk.answers import Row
from raftcluster.mail.desk.evidence import Attempt
from raftcluster.mail.desk.history import DeferredMail
from raftcluster.mail.greylist.dns.rules import SPF_FAILURES
from raftcluster.mail.greylist.envelope.client_names import pool_of
from raftcluster.mail.greylist.machine.rules import Triplet
from raftcluster.mail.greylist.records.wait_states import count_deferrals
from raftcluster.mail.maillog.waits import RETRY_HOURS, is_retry_overdue
from raftcluster.mail.text import printable

DESK_ATTEMPTS: Final = 20
"""Maximum number of attempts that a row lists: the first one and the latest ones."""

LET_THROUGH: Final = "Sender is let through"
PASSED: Final = "Passed greylisting"
NO_RETRY: Final = f"The logs have no retry for {RETRY_HOURS} hours or more."
_UNLOGGED_PASS: Final = "The greylist has recorded that it passed, but that attempt was not found in the logs."
_MAY_BE_REFUSED: Final = (
    "The mail server may still have refused it, so check the recipient’s address. "
    "It may also be held, or be in a Junk folder."
)


def deferred_row(mail: DeferredMail, triplet: Triplet, key: bytes, state: str, now: float) -> Row:
    """Return the row for a mail. If `state` is empty, the page shows the button that lets the mail through."""
    deferrals = mail.deferrals
    last = deferrals[-1].entry.time
    spf = _spf_result([each.entry.spf for each in deferrals if each.entry.spf])
    kind = _client_kind(mail, spf)
    senders = [each.entry.sender for each in (*deferrals, mail.main_deferral) if each.host]
    if mail.passed:
        outcome = PASSED
        advice = f"{_UNLOGGED_PASS} {_MAY_BE_REFUSED}" if mail.attempts[-1].is_deferral else _MAY_BE_REFUSED
    elif is_retry_overdue(last, now):
        # No log proves that a mail never came back: Postfix accepts mail while its node is stopped.
        outcome = "No retry is known"
        click = "let it through, and then " if kind == "server" and spf not in SPF_FAILURES and not state else ""
        advice = f"{NO_RETRY} If the mail has not arrived, {click}have it sent again."
    else:
        outcome = "Waiting"
        advice = ""
    listed = [mail.attempts[0], *mail.attempts[1:][1 - DESK_ATTEMPTS :]]
    recorded = count_deferrals(mail.waiting.record) if mail.waiting and not deferrals[-1].host else 0
    return {
        **{name: printable(part) for name, part in triplet._asdict().items()},
        "logged_sender": printable(senders[-1]) if senders else "",
        "spf": printable(spf),
        "time": int(1000 * (mail.passed or last)),
        "key": key.hex(),
        "attempts": max(len(deferrals), recorded),
        "history": [_attempt_row(attempt) for attempt in listed],
        "omitted": len(mail.attempts) - len(listed),
        "client_kind": kind,
        "has_unrelated_clients": kind == "server" and _has_unrelated_clients(deferrals),
        "passed": int(1000 * mail.passed),
        "outcome": outcome,
        "advice": "" if kind == "bot" and not mail.passed else advice,
        "state": state,
        "is_done": state in (LET_THROUGH, PASSED),
    }


def _spf_result(results: list[str]) -> str:
    """Return the SPF result for a whole row.

    A pass comes first, because the row's button is then for that client. Nothing else hides a failure.
    """
    return next((result for result in ("pass", *SPF_FAILURES, *results[-1:]) if result in results), "")


def _client_kind(mail: DeferredMail, spf: str) -> Literal["server", "bot", "unknown"]:
    if mail.is_from_server:
        return "server"
    if spf == "pass":  # The sender is not forged, but a spam domain can list its bots, too.
        return "unknown"
    # Postfix logs the name `unknown` for a client that has none. An empty name means that nobody has recorded it.
    return "bot" if mail.attempts[0].entry.client_name else "unknown"


def _has_unrelated_clients(deferrals: list[Attempt]) -> bool:
    """Return whether the logged clients are in several pools. A log cannot tell such a retry from a forger's mail."""
    return len({pool_of(each.entry.client_name, each.entry.client) for each in deferrals if each.host}) > 1


def _attempt_row(attempt: Attempt) -> Row:
    entry = attempt.entry
    return {
        "time": int(1000 * entry.time),
        "host": attempt.host,
        "client": printable(entry.client),
        "client_name": printable(entry.client_name),
        "sender": printable(entry.sender) if attempt.host and attempt.is_deferral else "",
        "spf": printable(entry.spf),
        "answer": "Deferred" if attempt.is_deferral else "Passed",
    }
