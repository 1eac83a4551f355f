"""The table of a run, in Markdown: for the terminal and for docs/performance.md."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from benchmarks.cases import RATIOS, Ratio
from benchmarks.load import Sample
from benchmarks.results import ROOT, Results, Row

PAGE: Final = ROOT / "docs/performance.md"
PLOT: Final = "plots/throughput.png"
BEGIN: Final = "<!-- `./run bench --write` replaces what follows. -->\n"
END: Final = "<!-- End of the measured part. -->\n"
SUSTAINED_SECONDS: Final = 30
SIZED_TRIPLETS: Final = 50_000
"""With fewer, the size of the tables is mostly that of an empty node."""
HEAD: Final = (
    "| case | in flight | checks/s | p99, ms | ratio | target | CPU per check, µs (load, DNS) "
    "| memory, MB | disk per triplet, B |\n"
    "|---|--:|--:|--:|---|---|--:|--:|--:|"
)


def progress(name: str, sample: Sample) -> str:
    """One line about a sample."""
    each = 1e6 / max(1, sample.checks)
    return (
        f"{name}: {sample.rate:,.0f}/s, p50 {sample.p50_ms:.3g} ms, p99 {sample.p99_ms:.3g} ms, "
        f"{sample.passed * each / 1e4:.0f} % passed, CPU per check {sample.server_seconds * each:.1f} µs "
        f"(load {sample.load_seconds * each:.1f}, DNS {sample.dns_seconds * each:.1f}) "
        f"{dict(sample.errors) or ''} {sample.warning}"
    ).rstrip()


def _spread(values: Sequence[float], form: str) -> str:
    return f"{statistics.median(values):{form}} ({min(values):{form}}-{max(values):{form}})"


def judge(ratio: Ratio, rows: Mapping[str, Row]) -> tuple[str, str]:
    """The ratio with its range, and the verdict on its target. A failed check on either side misses the target."""
    ours, theirs = rows[ratio.case], rows[ratio.against]
    found = ours.ratios(theirs, ratio.figure)
    figure, sign = ("", "≥") if ratio.figure == "rate" else (f"{ratio.figure.removesuffix('_ms')}: ", "≤")

    def verdict(bound: float) -> str:
        is_met = not ours.errors + theirs.errors and ratio.is_within(statistics.median(found), bound)
        return f"{sign} {bound:g} {'met' if is_met else '**missed**'}"

    verdicts = ", aim ".join(verdict(bound) for bound in (ratio.target, ratio.aim) if bound)
    return f"{figure}{_spread(found, '.2f')} of `{ratio.against}`", verdicts


def _line(name: str, rows: Mapping[str, Row]) -> str:
    row = rows[name]
    judged = [judge(ratio, rows) for ratio in RATIOS if ratio.case == name and ratio.against in rows]
    servers = row.median(lambda sample: 1e6 * sample.server_seconds / sample.checks)
    load = row.median(lambda sample: 1e6 * sample.load_seconds / sample.checks)
    dns = row.median(lambda sample: 1e6 * sample.dns_seconds / sample.checks)
    is_sized = all(sample.table_bytes and sample.triplets >= SIZED_TRIPLETS for sample in row.samples)
    cells = [
        f"{row.label} (`{name}`)",
        row.in_flight,
        _spread(row.values("rate"), ",.0f") + (f", {row.errors} failed" if row.errors else ""),
        f"{statistics.median(row.values('p99_ms')):,.1f}",
        "<br>".join(ratio for ratio, _ in judged),
        "<br>".join(verdict for _, verdict in judged if verdict),
        f"{servers:,.1f} ({load:.1f}, {dns:.1f})",
        f"{row.median(lambda sample: sample.memory_bytes) / 1e6:,.0f}",
        f"{row.median(lambda sample: sample.table_bytes / sample.triplets):,.0f}" if is_sized else "",
    ]
    return f"| {' | '.join(map(str, cells))} |"


def table(results: Results) -> str:
    """With the facts of the run below it."""
    rounds = min(len(row.samples) for row in results.rows.values())
    facts = (
        f"Medians and ranges of {rounds} rounds of {results.seconds:g} s at commit {results.commit}, "
        f"seed {results.seed}."
    )
    return "\n".join([HEAD, *(_line(name, results.rows) for name in results.rows), "", facts, f"{results.machine}."])


def objections(results: Results) -> list[str]:
    """The reasons for which a run must not be published."""
    found = {f"{name}: {each.warning}" for name, row in results.rows.items() for each in row.samples if each.warning}
    if results.seconds < SUSTAINED_SECONDS:
        found.add(f"rounds of less than {SUSTAINED_SECONDS} s are bursts")
    return sorted(found)


def write(results: Results, page: Path = PAGE) -> None:
    """Put the table into the page, and the plot beside it."""
    from benchmarks import plot  # Matplotlib takes seconds to load.

    plot.draw(results, page.parent / PLOT)
    text = page.read_text()
    measured = f"\n{table(results)}\n\n![Checks per second and their 99th percentile, for each case]({PLOT})\n\n"
    page.write_text(text[: text.index(BEGIN)] + BEGIN + measured + text[text.index(END) :])
