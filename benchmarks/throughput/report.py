"""The table of a run, in Markdown, for the terminal and for publication."""

import statistics
from collections.abc import Iterable, Mapping
from typing import Final

from benchmarks.support.latency import spread
from benchmarks.support.load import Sample
from benchmarks.support.results import Results, Row
from benchmarks.throughput import cases
from benchmarks.throughput.cases import BASE, HEADINGS, RATIOS, Ratio

UNEVEN_FACTOR: Final = 2
"""The table gives the range of a case's rates if one round was this much faster than another."""
STALL_SECONDS: Final = 1.0
"""The table shows a caller's longest wait for an answer if it was this long."""

_HEAD: Final = (
    "| case | an answer waits for | in flight | seconds | per second | median, ms | p99, ms "
    "| CPU, µs | written, kB | ratio |\n"
    "|---|---|--:|--:|--:|--:|--:|--:|--:|---|"
)
_FIGURES: Final = {"rate": "rate", "p50_ms": "median", "p99_ms": "p99"}


def progress(name: str, figure: str, sample: Sample) -> str:
    """Return one line about a sample of a case that is judged by this `figure`."""
    each = 1e6 / max(1, sample.checks)
    is_pause_notable = figure == "pause_seconds" or sample.pause_seconds >= STALL_SECONDS
    pause = f", longest pause {sample.pause_seconds:.2f} s" if is_pause_notable else ""
    return (
        f"{name}: {sample.rate:,.0f}/s, p50 {sample.p50_ms:.3g} ms, p99 {sample.p99_ms:.3g} ms{pause}, "
        f"{sample.passed * each / 1e4:.0f} % passed, CPU per check {sample.server_seconds * each:.1f} µs "
        f"(load {sample.load_seconds * each:.1f}, DNS {sample.dns_seconds * each:.1f}), "
        f"{(sample.written_bytes or 0) * each / 1e9:.2f} kB written "
        f"{dict(sample.errors) or ''} {sample.warning}"
    ).rstrip()


def rounded(value: float) -> str:
    """Return three significant digits, without an exponent."""
    return f"{float(f'{value:.3g}'):,.10g}"


def cells(*values: object) -> str:
    """Return a line of a table."""
    return f"| {' | '.join(map(str, values))} |"


def _values(ratio: Ratio, rows: Mapping[str, Row]) -> list[float]:
    ours = rows[ratio.case]
    return ours.ratios(rows[ratio.against], ratio.figure)


def quoted(ratio: Ratio, rows: Mapping[str, Row], rival: str = "") -> str:
    """Return a ratio as every table shows it: with the failed checks of both sides, because they distort it.

    `rival` is the name of the other side, for a table that has it in no other column.
    """
    value = spread(_values(ratio, rows))
    sides = (ratio.case, ratio.against)
    failures = [f"**(failed checks of `{name}`: {rows[name].errors})**" for name in sides if rows[name].errors]
    return " ".join([f"{value} of {rival}" if rival else value, *failures])


def _present(rows: Mapping[str, Row]) -> list[Ratio]:
    """Return the ratios of which the run has both sides."""
    return [ratio for ratio in RATIOS if ratio.case in rows and ratio.against in rows]


def _measured(rows: Mapping[str, Row]) -> list[Ratio]:
    """Return the ratios whose sides had the same warm-up, seconds and rounds."""
    return [ratio for ratio in _present(rows) if rows[ratio.case].timing == rows[ratio.against].timing]


def incomparable(rows: Mapping[str, Row]) -> list[Ratio]:
    """Return the ratios whose sides differ in their warm-up, seconds or rounds."""
    return [ratio for ratio in _present(rows) if ratio not in _measured(rows)]


def _rival(ratio: Ratio, results: Results) -> str:
    return results.baseline if ratio.against.startswith(BASE) else f"`{ratio.against}`"


def _ratios(name: str, results: Results) -> Iterable[str]:
    for ratio in _measured(results.rows):
        if ratio.case == name:
            figure = "" if ratio.figure == "rate" else f"{_FIGURES[ratio.figure]}: "
            yield figure + quoted(ratio, results.rows, _rival(ratio, results))


def _written(row: Row) -> str:
    """Return the kB that one server wrote for each answer, to ten bytes."""
    if None in (sample.written_bytes for sample in row.samples):
        return ""
    return f"{row.median(lambda sample: (sample.written_bytes or 0) / sample.checks / 1e3):.2f}"


def _stalls(row: Row) -> Iterable[str]:
    """Yield what the median would hide: a long wait for an answer, and rounds that are far apart."""
    if (pause := max(row.values("pause_seconds"))) >= STALL_SECONDS:
        yield f"**a caller stalled for {pause:.1f} s**"
    rates = row.values("rate")
    if max(rates) > UNEVEN_FACTOR * min(rates):
        yield f"**rounds from {rounded(min(rates))} to {rounded(max(rates))} a second**"


def rate_and_latency(row: Row) -> list[str]:
    """Return the answers per second, and the median and the p99 of their latency in milliseconds."""
    return [rounded(statistics.median(row.values(figure))) for figure in _FIGURES]


def warnings(row: Row) -> list[str]:
    """Return what must be said wherever the figures of a row are shown."""
    return [*_stalls(row), *_failures(row)]


def _failures(row: Row) -> list[str]:
    return [f"**{row.errors} failed**"] if row.errors else []


def _line(name: str, results: Results) -> str:
    row = results.rows[name]
    numbers = [""] * 5
    if row.figure == "rate":
        numbers = [
            *rate_and_latency(row),
            rounded(row.median(lambda sample: 1e6 * sample.server_seconds / sample.checks)),
            _written(row),
        ]
        findings = [*_ratios(name, results), *_stalls(row)]
        if turnovers := [each.expired / each.arrived for each in row.samples if each.arrived]:
            findings.append(f"{spread(turnovers)} expired for each new one")
        if shares := [each.writing_share for each in row.samples if each.writing_share is not None]:
            findings.append(f"{100 * statistics.median(shares):.0f} % of the checks write a record")
    else:
        findings = [f"a pause of {spread(row.values(row.figure))} s"]
    findings += _failures(row)
    return cells(
        f"{row.label} (`{name}`)", row.stored, row.in_flight, f"{row.seconds:g}", *numbers, "<br>".join(findings)
    )


def _sizes(rows: Mapping[str, Row]) -> Iterable[str]:
    """Yield a sentence about the disk space that a node takes, if the run has its case."""
    if "many" in rows:
        triplets = rows["many"].median(lambda sample: sample.triplets)
        each = rows["many"].median(lambda sample: sample.table_bytes / sample.triplets)
        yield (
            f"After `many`, a node's LMDB files had {each:,.0f} bytes for each of {rounded(triplets)} triplets, "
            "with their indexes and free pages."
        )


def facts(results: Results) -> str:
    """Return two sentences that say how and where the run was made."""
    rounds = max(len(row.samples) for row in results.rows.values())
    kind = "medians of the rounds, with their ranges in brackets" if rounds > 1 else "single samples of unknown spread"
    return (
        f"The figures are {kind}. Rounds: {rounds}, "
        f"commit: {results.commit}, seed: {results.seed}.\nThe machine had {results.machine}."
    )


def table(results: Results) -> str:
    """Return the table of all cases but those of the baseline, with the facts of the run below it."""
    lines = [_HEAD]
    for group, members in cases.groups().items():
        names = [case.name for case in members if case.name in results.rows and not case.name.startswith(BASE)]
        if names:
            lines.append(cells(f"***{HEADINGS.get(group, 'Other cases')}***", *[""] * 9))
            lines += [_line(name, results) for name in names]
    return "\n".join([*lines, "", facts(results), *_sizes(results.rows)])
