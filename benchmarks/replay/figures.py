"""The figures of the measured day, and the targets."""

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from benchmarks.replay.delivery import Fate
from benchmarks.replay.greylisters import DELAY
from benchmarks.replay.traffic import BOTS, LEGITIMATE, PROVIDER, UNLISTED


class Comparison(NamedTuple):
    """One row of the table."""

    label: str
    messages: int
    ours: float
    postgrey: float
    target: str


class _Target(NamedTuple):
    text: str
    is_met: Callable[[float, float], bool]


def compare(ours: Sequence[Fate], postgrey: Sequence[Fate]) -> Iterator[Comparison]:
    """The rows for the fates of the same messages, which are sorted by time."""
    measured = {number: fate.envelope for number, fate in enumerate(ours) if fate.envelope.time >= 0}
    first: dict[tuple[str, str], int] = {}
    for number, fate in enumerate(ours):
        first.setdefault((fate.envelope.author, fate.envelope.recipient), number)

    def of(kinds: Collection[str]) -> set[int]:
        return {number for number, each in measured.items() if each.kind in kinds}

    def row(
        label: str, numbers: set[int], figure: Callable[[list[Fate]], float], target: _Target | None = None
    ) -> Comparison:
        if not numbers:
            return Comparison(label, 0, math.nan, math.nan, "")
        our, their = (figure([fates[number] for number in numbers]) for fates in (ours, postgrey))
        judgement = f"{target.text}: {'met' if target.is_met(our, their) else 'MISSED'}" if target else ""
        return Comparison(label, len(numbers), our, their, judgement)

    pools, legitimate = [PROVIDER, *UNLISTED], of(LEGITIMATE)
    replies = {number for number in legitimate if measured[number].is_reply}
    new = legitimate.intersection(first.values()) - replies
    unlisted = new - of([PROVIDER])
    yield row("**pools: passed by the first retry, %**", of(pools), _prompt, _Target("≥ 99", lambda our, _: our >= 99))
    for kind in pools:
        yield row(kind, of([kind]), _prompt)
    yield row("**first contacts: median retries**", new, _retries, _Target("≤ 1", lambda our, _: our <= 1))
    yield row("without large providers: median retries", unlisted, _retries)
    yield row("without large providers: median delay, minutes", unlisted, partial(_minutes, 0.5))
    yield row("without large providers: 95th percentile, minutes", unlisted, partial(_minutes, 0.95))
    yield row("**replies to local users: delayed**", replies, _delayed, _Target("0", lambda our, _: our == 0))
    yield row("other senders that have written before: delayed", legitimate - new - replies, _delayed)
    yield row("all legitimate mail: delayed", legitimate, _delayed)
    yield row("all legitimate mail: passed in the end", legitimate, _passed)
    yield row("**bots: passed**", of(BOTS), _passed, _Target("≤ postgrey", lambda our, their: our <= their))
    for kind in BOTS:
        yield row(kind, of([kind]), _passed)


def _prompt(fates: list[Fate]) -> float:
    """Retries before the end of the delay do not count: no greylister lets them pass."""
    return 100 * sum(max(fate.deferrals, default=0) < DELAY for fate in fates) / len(fates)


def _retries(fates: list[Fate]) -> float:
    return sorted(len(fate.deferrals) for fate in fates)[len(fates) // 2]


def _minutes(quantile: float, fates: list[Fate]) -> float:
    return sorted(fate.delay for fate in fates)[int(len(fates) * quantile)] / 60


def _delayed(fates: list[Fate]) -> float:
    return sum(bool(fate.deferrals) for fate in fates)


def _passed(fates: list[Fate]) -> float:
    return sum(math.isfinite(fate.delay) for fate in fates)
