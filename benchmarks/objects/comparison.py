"""The rounds of our objects and of PySyncObj's, and their report."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from rich.console import Console
from rich.table import Table

from benchmarks.load import Cell, Peer, Sample
from benchmarks.objects.peers import LEVELS, TUNINGS, OurObjects, PySyncObj
from benchmarks.rounds import Plan, Rounds
from benchmarks.targets import round_ratios

TARGETS: Final = (
    ("counter", "PySyncObj counter", 5.0),
    ("dict", "PySyncObj dict", 5.0),
    ("counter", "counter by hand", 0.9),
    ("limit", "limit by hand", 0.9),
)
"""The least ratios of two rates at `TARGET_LEVEL`."""
TARGET_LEVEL: Final = 256
DURABILITY: Final = (
    "Ours: fsync on a majority before each answer, mutual TLS. "
    "PySyncObj: NOT durable (a memory-mapped journal without fsync), no TLS."
)


def measure(plan: Plan, data: Path, on_sample: Callable[[str, Sample], None]) -> list[Cell]:
    """A trial with the counter chooses PySyncObj's fastest tuning for each level; then the rounds follow."""
    trial = Rounds(replace(plan, rounds=1), data.parent, on_sample)
    tried = [
        (cell.median("rate"), cell.in_flight, number)
        for number, tuning in enumerate(TUNINGS)
        for cell in trial.measure([PySyncObj(data, tuning, LEVELS, ["counter"])])
        if not cell.errors
    ]
    best = {level: number for _, level, number in sorted(tried)}
    peers: list[Peer] = [OurObjects(data)]
    for number in sorted(set(best.values())):
        levels = [level for level in best if best[level] == number]
        peers.append(PySyncObj(data, TUNINGS[number], levels, ["counter", "dict"]))
    return Rounds(plan, data.parent, on_sample).measure(peers)


def show(console: Console, cells: Sequence[Cell]) -> None:
    """Print the figures, and the ratios round by round."""
    figures = Table("replicated objects", "in flight", "calls/s", "range", "CPU us/call", "p99 ms", "errors")
    for cell in sorted(cells, key=lambda cell: (cell.in_flight, cell.group)):
        rate = f"{cell.median('rate'):,.0f}", "{:,.0f}-{:,.0f}".format(*cell.span("rate"))
        costs = f"{cell.cpu_seconds_per_check * 1e6:,.0f}", f"{cell.median('p99_ms'):.3g}"
        figures.add_row(cell.label, str(cell.in_flight), *rate, *costs, str(cell.errors))
    console.print(figures, DURABILITY)
    ratios = Table("ratio of rates", "in flight", "median", "range", "target")
    measured = {(cell.group, cell.in_flight): cell for cell in cells}
    for group, against, bound in TARGETS:
        for level in LEVELS:
            ours, theirs = measured.get((group, level)), measured.get((against, level))
            if ours and theirs:
                found = round_ratios(ours, theirs, "rate")
                median = statistics.median(found)
                is_met = median >= bound and not ours.errors + theirs.errors
                verdict = f">= {bound} {'met' if is_met else 'MISSED'}" if level == TARGET_LEVEL else ""
                span = f"{min(found):.2f}-{max(found):.2f}"
                ratios.add_row(f"{group} / {against}", str(level), f"{median:.2f}", span, verdict)
    console.print(ratios)
