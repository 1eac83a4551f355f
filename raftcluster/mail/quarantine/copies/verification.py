"""The held-mail part of `verify`: asks all hosts to check their files, and evaluates the census."""

import time
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from raftcluster.errors import Damaged, RaftclusterError, Unavailable
from raftcluster.mail.quarantine.copies.census import Census
from raftcluster.verification.report import VerificationReport

_TABLE: Final = "quarantine.messages"
_EXAMPLES: Final = 100
"""Maximum number of messages of each kind that the report names."""
_PROGRESS_SECONDS: Final = 1.0
_KINDS: Final = ("single", "lost", "unknown")
"""The `CensusPage` fields whose messages the report counts."""


@dataclass(frozen=True)
class ReportWithMail(VerificationReport):
    """Verification report for a cluster that holds mail.

    If there are several errors, damage takes precedence over a missing answer. Otherwise, an error about the tables
    takes precedence over one about the mail.
    """

    held_mail: Mapping[str, Any] = field(default_factory=dict)

    def error(self) -> RaftclusterError | None:
        errors = [each for each in (super().error(), _error(self.held_mail)) if each is not None]
        return max(errors, key=lambda each: isinstance(each, Damaged), default=None)


def with_held_mail(
    steps: Iterator[str | VerificationReport], census: Census, seconds: float
) -> Iterator[str | VerificationReport]:
    """Extend the verification of the tables with a check of the held mail.

    Passes on the `steps` of the table verification. If its report shows any held messages, checks them in what is left
    of `seconds`, and yields a combined report instead.
    """
    end = time.monotonic() + seconds
    for step in steps:
        if isinstance(step, VerificationReport) and any(each.table == _TABLE and each.rows for each in step.tables):
            held_mail = yield from _count(census, end)
            yield ReportWithMail(**vars(step), held_mail=held_mail)
        else:
            yield step


def _count(census: Census, end: float) -> Generator[str, None, dict[str, Any]]:
    """Add up the pages of the census until the monotonic time `end`, yielding progress messages."""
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
            page = census.page(after)._asdict()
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
            yield f"{totals['messages']} held messages checked"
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
            remedy="start the host that received them with --quarantine; for other cases, see docs/mail/quarantine.md",
        )
    if mail["damaged"]:
        names = ", ".join(sorted(mail["damaged"]))
        remedy = "each affected host is now fetching intact copies; check its disk, and verify again"
        return Damaged(f"files of held messages on {names}", subject=names, remedy=remedy)
    if mail["unfinished"]:
        text = f"only {mail['messages']} held messages were checked: {mail['unfinished']}"
        return Unavailable(text, subject="quarantine", remedy="verify again, if necessary with a longer --within")
    if mail["silent"]:
        names = ", ".join(mail["silent"])
        return Unavailable(
            f"no answer about held mail from {names}", subject=names, remedy="try again when all members are up"
        )
    return None
