"""The report as sentences and tables, shared by the terminal and HTML output."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftcluster.mail.greylist import reasons
from raftcluster.mail.maillog.waits import RETRY_HOURS
from raftcluster.mail.report.figures import local
from raftcluster.mail.report.rows import OUTCOMES, Counts, FirstAttempt, GreylistReport, StoppedRow
from raftcluster.mail.text import escape_unprintable

LABELS: Final = dict(zip(OUTCOMES, ("passed at once", "delayed", "still waiting", "never came back"), strict=True))
CAUSES: Final = {
    "retry": "passed at the first retry",
    "early": "retried too early at first",
    "restarted": "started over from another network",
    "forgotten": "started over from the same network",
    "unavailable": "waited for the cluster",
}
REASONS: Final = {
    **{reason: wording.label for reason, wording in reasons.REASONS.items()},
    "training": "it would have been deferred",
    "unavailable": "the cluster did not decide",
}
CELL_CHARACTERS: Final = 100


class ReportTable(NamedTuple):
    """A table with its heading. Cells are counts, or printable text."""

    title: str
    note: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str | int]]


class WordedReport(NamedTuple):
    """A report in presentable form: its period, summary sentences, warnings and tables."""

    period: str
    summary: list[str]
    warnings: list[str]
    tables: list[ReportTable]


def report_tables(report: GreylistReport) -> WordedReport:
    """Turn the result of `greylist_report` into sentences and tables. Empty tables are omitted."""
    mails = report["total"]["mails"]
    nodes = {each["node"]: each for each in report["nodes"]}
    tables = [
        _longest(report),
        _stopped(
            "Never came back: mail servers",
            "These clients have a mail server's verified name. If their mail is wanted, allow them in a list.",
            report["stopped_servers"],
        ),
        _stopped(
            "Never came back: other clients",
            "These have no verified name, or that of an access line or a rented host.",
            report["stopped_others"],
        ),
        ReportTable(
            "Still waiting",
            "",
            ("client", "attempts", "sender", "recipient", "first attempt"),
            [(_client(each), each["attempts"], *_envelope(each)) for each in report["waiting"]],
        ),
        _tallies("Per day", "", "day", {each["day"]: each for each in report["days"]}),
        _tallies("Per host", "A mail counts for the host of its first attempt.", "node", nodes),
        ReportTable(
            "Passed at once",
            "",
            ("reason", "mails", "share", "meaning"),
            [(_shown(name), n, share(n, mails), REASONS.get(name, "")) for name, n in report["reasons"].items()],
        ),
    ]
    period = " to ".join(f"{local(end):%Y-%m-%d %H:%M %Z}" for end in (report["since"], report["until"]))
    return WordedReport(period, _summary(report["total"]), _warnings(report), [each for each in tables if each.rows])


def duration(seconds: int | None) -> str:
    """Format a duration using its two largest units, such as "2 h 5 min". None becomes "-"."""
    if seconds is None:
        return "-"
    for large, name, small, part in ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s")):
        if seconds >= large:
            rest = seconds % large // small
            return f"{seconds // large} {name}" + (f" {rest} {part}" if rest else "")
    return f"{seconds} s"


def share(part: int, whole: int) -> str:
    """Format `part` as a percentage of `whole`."""
    return f"{100 * part / max(1, whole):.1f} %"


def _summary(total: Counts) -> list[str]:
    if not total["mails"]:
        return ["The mail log has no incoming mail in this period."]
    counts = {each: f"{total[each]:,} ({share(total[each], total['mails'])})" for each in OUTCOMES}
    median = duration(total["median_wait"])
    most = duration(total["p95_wait"])
    waits = f", half of them by at most {median}, 95 % by at most {most}" if total["delayed"] else ""
    return [
        f"Mails: {total['mails']:,}, counted once per recipient; {counts['at_once']} passed at once.",
        f"Saved: {counts['stopped']} never came back after the last deferral.",
        f"Cost: {counts['delayed']} delayed{waits}.",
        f"Still waiting: {counts['waiting']}, deferred in the last {RETRY_HOURS} hours.",
    ]


def _warnings(report: GreylistReport) -> list[str]:
    found = [
        f"The log of {_shown(node)} is missing ({_shown(reason)}): "
        "mail that passed there may seem not to have come back."
        for node, reason in report["silent"].items()
    ]
    if report["lost"]:
        found.append(f"{report['lost']:,} entries of the mail log were dropped.")
    if report["approximate"]:
        found.append("There was too much deferred mail to track all of it: figures and rankings are approximate.")
    if training := report["reasons"].get("training"):
        found.append(f"{training:,} passed only because of training; it is unknown which would have come back.")
    return found


def _longest(report: GreylistReport) -> ReportTable:
    causes = ", ".join(f"{count:,} {CAUSES[why]}" for why, count in report["causes"].items())
    rows = [
        (duration(each["seconds"]), each["attempts"], CAUSES[each["why"]], _client(each), *_envelope(each))
        for each in report["longest"]
    ]
    columns = ("wait", "attempts", "why", "client", "sender", "recipient", "first attempt")
    return ReportTable("Longest waits", f"Of all delayed mail, {causes}.", columns, rows)


def _stopped(title: str, note: str, clients: Sequence[StoppedRow]) -> ReportTable:
    rows = [(_shown(each["origin"]), each["mails"], each["attempts"], *_envelope(each)) for each in clients]
    return ReportTable(title, note, ("client", "mails", "attempts", "last sender", "recipient", "first attempt"), rows)


def _tallies(title: str, note: str, key: str, tallies: Mapping[str, Counts]) -> ReportTable:
    rows: list[Sequence[str | int]] = []
    for label, each in tallies.items():
        waits = duration(each["median_wait"]), duration(each["longest_wait"])
        rows.append((_shown(label), each["mails"], *(each[outcome] for outcome in OUTCOMES), *waits))
    return ReportTable(title, note, (key, "mails", *LABELS.values(), "median wait", "longest wait"), rows)


def _client(mail: FirstAttempt) -> str:
    return _shown(mail["client"] if mail["client_name"] in (None, "", "unknown") else mail["client_name"])


def _envelope(mail: FirstAttempt) -> tuple[str, str, str]:
    return _shown(mail["sender"] or "<>"), _shown(mail["recipient"]), f"{local(mail['time']):%Y-%m-%d %H:%M}"


def _shown(text: str) -> str:
    """Make sender-controlled text safe to display, by escaping its unprintable characters.

    Long text is shortened in the middle, so that the domain of an address stays visible.
    """
    if len(text) > CELL_CHARACTERS:
        text = f"{text[: CELL_CHARACTERS // 2]}...{text[-CELL_CHARACTERS // 2 :]}"
    return escape_unprintable(text)
