"""The part of `raftcluster verify` that checks the files of held mail on all hosts, and counts their copies."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Any, Final

import click

from raftcluster.cli import output
from raftcluster.cli.common import control, progress
from raftcluster.errors import Damaged, RaftclusterError, Rejected, Unavailable

_TABLE: Final = "quarantine.messages"
_EXAMPLES: Final = 100
"""The report names this many messages of each kind."""
_PRINTED_EXAMPLES: Final = 5
_PROGRESS_SECONDS: Final = 5.0
_STATES: Final = ("intact", "damaged", "absent", "unchecked")
_KINDS: Final = {
    "single": "with one intact copy",
    "lost": "with no intact copy",
    "unknown": "with no intact copy on the members that answer",
}


def with_held_mail(report: Mapping[str, Any], end: float) -> Mapping[str, Any]:
    """Return the report of the tables with that of the held mail, which is checked until the monotonic time `end`."""
    if not any(each["table"] == _TABLE and each["rows"] for each in report["tables"]):
        return report
    try:
        mail = _check(end)
    except Rejected as refusal:
        if refusal.subject != "quarantine.census":
            raise
        progress("held mail is not checked, because a node of version 0.2 cannot do that")
        return report
    error = _error(mail)
    is_damaged = isinstance(error, Damaged)
    if error is None or report["verdict"] == "damaged" or (report["error"] is not None and not is_damaged):
        return {**report, "held_mail": mail}
    return {
        **report,
        "held_mail": mail,
        "verdict": "damaged" if is_damaged else "incomplete",
        "error": {"code": error.code, "message": error.message, "remedy": error.remedy},
    }


def show_held_mail(mail: Mapping[str, Any]) -> None:
    """Print what `with_held_mail` has found."""
    if not mail["messages"]:
        return
    click.echo()
    rows = [[name, *(counts.get(state, 0) for state in _STATES)] for name, counts in sorted(mail["hosts"].items())]
    output.table(["held mail on", *_STATES], rows)
    click.echo(f"\nheld messages: {mail['messages']}")
    for kind, words in _KINDS.items():
        if mail[kind] or kind != "unknown":
            click.echo(f"{words}: {mail[kind]}{_such_as(mail['examples'][kind])}")
    for name, ids in sorted(mail["damaged"].items()):
        click.echo(f"damaged on {name}: {mail['hosts'][name]['damaged']}{_such_as(ids)}")


def _check(end: float) -> dict[str, Any]:
    totals: Counter[str] = Counter(dict.fromkeys(["messages", *_KINDS], 0))
    hosts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    examples: dict[str, list[str]] = {kind: [] for kind in _KINDS}
    damaged: dict[str, list[str]] = {}
    silent: set[str] = set()
    after = ""
    unfinished = ""
    next_progress = time.monotonic() + _PROGRESS_SECONDS
    while not unfinished:
        try:
            page = control().quarantine.census(after)
        except Unavailable as error:
            unfinished = error.message
            break
        totals["messages"] += page["messages"]
        for kind in _KINDS:
            totals[kind] += len(page[kind])
            examples[kind] = [*examples[kind], *page[kind]][:_EXAMPLES]
        for name, counts in page["hosts"].items():
            hosts[name].update(counts)
            if page["damaged"][name]:
                damaged[name] = [*damaged.get(name, ()), *page["damaged"][name]][:_EXAMPLES]
        silent.update(page["silent"])
        if not (after := page["next"]):
            break
        if time.monotonic() >= end:
            unfinished = "the time limit has passed"
        elif time.monotonic() >= next_progress:
            progress(f"{totals['messages']} held messages are checked")
            next_progress = time.monotonic() + _PROGRESS_SECONDS
    return {
        **totals,
        "hosts": {name: dict(counts) for name, counts in hosts.items()},
        "examples": examples,
        "damaged": damaged,
        "silent": sorted(silent),
        "unfinished": unfinished,
    }


def _error(mail: Mapping[str, Any]) -> RaftclusterError | None:
    if mail["lost"]:
        return Damaged(
            f"held messages of which no host has an intact copy: {mail['lost']}",
            subject="quarantine",
            remedy="start the host that took them with --quarantine, or put saved files back into the folder "
            "quarantine of a host, or else discard them",
        )
    if mail["damaged"]:
        names = ", ".join(sorted(mail["damaged"]))
        remedy = "such a host now fetches intact copies; check its disk, and verify again"
        return Damaged(f"files of held messages on {names}", subject=names, remedy=remedy)
    if mail["unfinished"]:
        text = f"only {mail['messages']} held messages were checked: {mail['unfinished']}"
        return Unavailable(text, subject="quarantine", remedy="verify again, if need be with a longer --within")
    if mail["silent"]:
        names = ", ".join(mail["silent"])
        return Unavailable(f"no answer about held mail from {names}", subject=names, remedy="ask again when all are up")
    return None


def _such_as(ids: list[str]) -> str:
    return f", such as {' '.join(ids[:_PRINTED_EXAMPLES])}" if ids else ""
