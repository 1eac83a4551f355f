"""Checks the help desk's rows for one envelope against the actual delivery attempts."""

from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.mail.weeks.desk_site import HOUR
from tests.mail.weeks.walkers import Session

NO_RETRY_MS = 4 * HOUR * 1000
"""The manual says that no retry is known of a mail that was last deferred this long ago."""
MARGIN_MS = 60_000
"""Real time passes, too. So nothing is judged that changes within this time."""
LISTED_ATTEMPTS = 20
ANSWERS = {"defer": "Deferred", "pass": "Passed"}


class TrueWait(NamedTuple):
    """A mail that was deferred."""

    sessions: list[Session]
    has_server_name: bool


def judge_rows(
    rows: list[Any], waits: list[TrueWait], hosts: list[str], now: int, expect: Callable[[object, str], None]
) -> None:
    """Expect exactly one row for each mail, with exactly its attempts."""
    expect(len(rows) == len(waits), "each deferred mail is shown once, and no other mail")
    rows = sorted(rows, key=lambda row: row["history"][0]["time"])
    for row, (sessions, has_server_name) in zip(rows, sorted(waits), strict=False):
        listed = [sessions[0], *sessions[1:][1 - LISTED_ATTEMPTS :]]
        shown = [(each["host"], each["client"], each["client_name"], each["answer"]) for each in row["history"]]
        true = [(hosts[each.at], each.client, each.name, ANSWERS[each.answer]) for each in listed]
        expect(shown == true, "a row lists the attempts of its mail, and no others")
        times = zip(row["history"], listed, strict=False)
        expect(all(abs(one["time"] - other.time) < MARGIN_MS for one, other in times), "an attempt has its true time")
        results = [_true_spf(row["sender"], each) for each in listed]
        expect([each["spf"] for each in row["history"]] == results, "a deferral has its true SPF result")
        has_spf_pass = any(_true_spf(row["sender"], each) == "pass" for each in sessions)
        kind = "server" if has_server_name else "unknown" if has_spf_pass else "bot"
        expect(row["client_kind"] == kind, "bots are marked, and servers and clients that pass SPF are not")
        last = sessions[-1]
        if last.answer == "pass":
            expect(abs(row["passed"] - last.time) < MARGIN_MS, "mail that has waited is shown as passed, at its time")
            continue
        if abs(now - last.time - NO_RETRY_MS) > MARGIN_MS:
            outcome = "Waiting" if now < last.time + NO_RETRY_MS else "No retry is known"
            expect(row["outcome"] == outcome, "mail that has not passed is shown as such")
        expect(row["state"] != row["outcome"], "mail that has not passed has a button, or the reason for none")
        expect(kind != "bot" or not row["advice"], "nobody is advised to help a bot")


def _true_spf(sender: str, session: Session) -> str:
    """Return what the sender's domain says about a deferred client. See `SPF_TERMS`."""
    if session.answer == "pass":
        return ""
    result = sender.rpartition("@spf-")[2].removesuffix(".example")
    return "fail" if result == "pass" and not session.client.startswith("198.18.") else result


def judge_deferrals(rows: list[Any], waits: list[TrueWait], expect: Callable[[object, str], None]) -> None:
    """Expect each deferral once, in any row. No more can be checked if the log does not link a retry to its mail."""
    shown = Counter(each["client"] for row in rows for each in row["history"] if each["answer"] == "Deferred")
    true = Counter(each.client for wait in waits for each in wait.sessions if each.answer == "defer")
    expect(shown == true or any(row["omitted"] for row in rows), "each deferral is shown once")
    expect(len(rows) <= len(waits), "only mail that has waited is shown")
