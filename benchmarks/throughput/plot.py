"""The plot of a run: the rate of each case beside those of its rivals, with the range of its rounds."""

from __future__ import annotations

import statistics
from pathlib import Path
from typing import Final

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from benchmarks.support.results import Results, Row
from benchmarks.throughput import cases

GROUPS: Final = ("moved", "postfix", "batches", "stores", "objects")
"""The cases within each of these groups do the same work, so they share a scale."""
OURS: Final = ("serve", "submit", "many", "check", "acheck", "counter", "dict")


def draw(results: Results, file: Path) -> None:
    """Save the plot of a run that has all published cases."""
    panels = [
        {case.name: results.rows[case.name] for case in cases.groups()[group] if case.name in results.rows}
        for group in GROUPS
    ]
    figure = Figure(figsize=(10, 12), layout="constrained")
    all_axes = figure.subplots(len(panels), height_ratios=[len(rows) for rows in panels])
    for axes, group, rows in zip(all_axes, GROUPS, panels, strict=True):
        axes.set_title(cases.HEADINGS[group], loc="left", fontweight="bold", fontsize=11)
        _draw_bars(axes, rows)
    figure.supxlabel(
        f"Answers per second at commit {results.commit}, as median and range of the rounds.\n"
        "Calls in flight are in brackets. raftcluster is blue. Hatched bars do not wait for the disks of a majority.",
        fontsize=10,
    )
    figure.savefig(file, dpi=100)


def _draw_bars(axes: Axes, rows: dict[str, Row]) -> None:
    for place, (name, row) in enumerate(rows.items()):
        rates = row.values("rate")
        median = statistics.median(rates)
        axes.barh(
            place,
            median,
            xerr=[[median - min(rates)], [max(rates) - median]],
            color="tab:blue" if name.startswith(OURS) else "darkgrey",
            edgecolor="white",
            hatch="//" if row.stored in (cases.NO_DISK, cases.ONE_DISK) else "",
        )
        axes.annotate(f"{median:,.0f}", (max(rates), place), xytext=(5, 0), textcoords="offset points", va="center")
    labels = [f"{row.label} ({row.in_flight:,})".replace("`", "").replace("*", "") for row in rows.values()]
    axes.set_yticks(range(len(rows)), labels)
    axes.invert_yaxis()
    axes.margins(x=0.12)
    axes.xaxis.set_major_formatter("{x:,.0f}")
    axes.spines[["top", "right"]].set_visible(False)
