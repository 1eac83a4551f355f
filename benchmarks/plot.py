"""The plot of a run: rate and 99th percentile of each case, with the range of its rounds."""

from __future__ import annotations

import statistics
from pathlib import Path
from typing import Final

from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

from benchmarks.results import Results

TITLES: Final = {"rate": "checks per second (higher is better)", "p99_ms": "p99 in ms (lower is better)"}
OURS: Final = ("serve", "submit", "many", "counter", "dict", "limit")


def draw(results: Results, file: Path) -> None:
    rows = results.rows
    figure = Figure(figsize=(12, 1.2 + 0.35 * len(rows)), layout="constrained")
    labels = [f"{row.label}: {row.in_flight} in flight".replace("`", "").replace("*", "") for row in rows.values()]
    for axes, (key, title) in zip(figure.subplots(1, 2, sharey=True), TITLES.items(), strict=True):
        for place, (name, row) in enumerate(rows.items()):
            values, colour = row.values(key), "tab:blue" if name.startswith(OURS) else "tab:grey"
            axes.plot([min(values), max(values)], [-place, -place], color=colour)
            axes.plot(statistics.median(values), -place, "o", color=colour)
        axes.set(xscale="log", title=title)
        axes.set_yticks(range(0, -len(rows), -1), labels)
        axes.xaxis.set_major_locator(LogLocator(subs=(1, 3)))
        axes.xaxis.set_major_formatter("{x:,.7g}")
        axes.tick_params(axis="x", which="minor", labelbottom=False)
        axes.grid(alpha=0.3, which="both")
    figure.suptitle(f"Varied mail for {results.seconds:g} s, commit {results.commit}")
    figure.savefig(file, dpi=100)
