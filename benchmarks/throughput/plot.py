"""The plots of a run. They show each case beside its rivals, with the median and the range of its rounds."""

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


def draw_curves(results: Results, file: Path) -> None:
    """Save the plot of rate and latency against the number of connections, with a column for each disk."""
    figure = Figure(figsize=(10, 7), layout="constrained")
    rates, latencies = figure.subplots(nrows=2, ncols=len(cases.CURVES), sharey="row")
    for (disk, curve), rate, latency in zip(cases.CURVES.items(), rates, latencies, strict=True):
        ours, theirs = ([results.rows[name] for name in names] for names in zip(*curve.values(), strict=True))
        for name, rows, color in (("raftcluster", ours, "tab:blue"), ("postgrey", theirs, "dimgrey")):
            _draw_curve(rate, rows, "rate", name, color, "o-")
            _draw_curve(latency, rows, "p50_ms", f"{name}, median", color, "o-")
            _draw_curve(latency, rows, "p99_ms", f"{name}, p99", color, ".--")
        latency.set_yscale("log")
        _label_curves(rate, f"Checks per second, {disk}")
        _label_curves(latency, f"Milliseconds until the answer, {disk}")
    rates[0].set_ylim(bottom=0)  # This ends the automatic scaling, so it comes after all curves.
    figure.savefig(file, dpi=100)


def _label_curves(axes: Axes, title: str) -> None:
    axes.set_title(title, loc="left", fontweight="bold", fontsize=11)
    axes.set_xscale("log")
    axes.set_xticks([*cases.CURVE], [*map(str, cases.CURVE)])
    axes.set_xlabel("Connections")
    axes.minorticks_off()
    axes.tick_params(labelleft=True)
    axes.yaxis.set_major_formatter("{x:,g}")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False)


def _draw_curve(axes: Axes, rows: list[Row], figure: str, label: str, color: str, style: str) -> None:
    connections = [row.in_flight for row in rows]
    rounds = [row.values(figure) for row in rows]
    axes.plot(connections, [*map(statistics.median, rounds)], style, color=color, label=label)
    axes.fill_between(connections, [*map(min, rounds)], [*map(max, rounds)], color=color, alpha=0.15, linewidth=0)


def draw_bars(results: Results, file: Path) -> None:
    """Save the plot of the rates of a run that has all published cases."""
    panels = [
        {case.name: results.rows[case.name] for case in cases.groups()[group] if case.name in results.rows}
        for group in GROUPS
    ]
    figure = Figure(figsize=(10, 12), layout="constrained")
    all_axes = figure.subplots(len(panels), height_ratios=[len(rows) for rows in panels])
    for axes, group, rows in zip(all_axes, GROUPS, panels, strict=True):
        axes.set_title(cases.HEADINGS[group], loc="left", fontweight="bold", fontsize=11)
        _draw_group(axes, rows)
    figure.supxlabel(
        f"Answers per second at commit {results.commit}, as median and range of the rounds.\n"
        "Calls in flight are in brackets. raftcluster is blue. Hatched bars wait for fewer than two disks.",
        fontsize=10,
    )
    figure.savefig(file, dpi=100)


def _draw_group(axes: Axes, rows: dict[str, Row]) -> None:
    for place, (name, row) in enumerate(rows.items()):
        rates = row.values("rate")
        median = statistics.median(rates)
        axes.barh(
            place,
            median,
            xerr=[[median - min(rates)], [max(rates) - median]],
            color="tab:blue" if name.startswith(OURS) else "darkgrey",
            edgecolor="white",
            hatch="//" if row.stored in (cases.NO_DISK, cases.ONLY_DISK) else "",
        )
        axes.annotate(f"{median:,.0f}", (max(rates), place), xytext=(5, 0), textcoords="offset points", va="center")
    labels = [f"{row.label} ({row.in_flight:,})".replace("`", "").replace("*", "") for row in rows.values()]
    axes.set_yticks(range(len(rows)), labels)
    axes.invert_yaxis()
    axes.margins(x=0.12)
    axes.xaxis.set_major_formatter("{x:,.0f}")
    axes.spines[["top", "right"]].set_visible(False)
