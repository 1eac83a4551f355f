"""The short tables and sentences of the page on performance, in Markdown."""

from typing import Final

from benchmarks.support.latency import spread
from benchmarks.support.results import Results, Row
from benchmarks.throughput import report
from benchmarks.throughput.cases import CURVE, SLOW_CURVE, SYNC_DELAY_MS, Ratio
from benchmarks.throughput.report import cells, rounded

_POINTS: Final = (
    ("one node", ("serve-one-1", "postgrey-1")),
    ("one node", ("serve-one", "postgrey")),
    *(("three nodes", CURVE[connections]) for connections in (1, 16, 64)),
    ("three nodes, warm DNS caches", ("serve-warm", "postgrey")),
    (f"three nodes, syncs {SYNC_DELAY_MS} ms longer", SLOW_CURVE[16]),
)
"""The conditions, with our case and postgrey's."""
POSTGREY_CASES: Final = tuple(dict.fromkeys(name for _, names in _POINTS for name in names))
_CALLERS: Final = {
    "worker-1": ("`check`", "in one worker process"),
    "worker-defaults": ("`check`", "in worker processes"),
    "acheck": ("`acheck`", "in tasks inside the nodes"),
    "many-defaults": ("`check_many`", "in threads inside the nodes"),
}
_EXTENSION: Final = Ratio("many-defaults", "many-plain")
PYTHON_CASES: Final = (*_CALLERS, _EXTENSION.against)


def _figures(row: Row) -> list[str]:
    """Return the cells for the rate, the median and the p99."""
    rate, median, p99 = report.rate_and_latency(row)
    return ["<br>".join([rate, *report.warnings(row)]), f"{median} ms", f"{p99} ms"]


def calls(results: Results) -> str:
    """Return a table with a line for each way to ask for a check, and a sentence about the C extension."""
    lines = ["| Call | Made | In flight | Checks/s | Median | p99 |", "|---|---|--:|--:|--:|--:|"]
    for name, caller in _CALLERS.items():
        row = results.rows[name]
        lines.append(cells(*caller, f"{row.in_flight:,}", *_figures(row)))
    gain = report.quoted(_EXTENSION, results.rows)
    lines += ["", f"In alternating rounds, the C extension multiplied the rate of `check_many` by {gain}."]
    return "\n".join(lines)


def beside_postgrey(results: Results) -> str:
    """Return a table of `serve` and postgrey, by the conditions and the number of connections."""
    rows = results.rows
    lines = ["| Conditions | Connections | `serve` | postgrey | Ratio of the rates |", "|---|--:|--:|--:|--:|"]
    for conditions, names in _POINTS:
        sides = ["{}<br>{} / {}".format(*_figures(rows[name])) for name in names]
        lines.append(cells(conditions, rows[names[0]].in_flight, *sides, report.quoted(Ratio(*names), rows)))
    return "\n".join(lines)


def beside_redis(results: Results) -> str:
    """Return a table of the checks of worker processes, with our client and with redis-py."""
    lines = ["| Client | In flight | Checks/s | Median | p99 |", "|---|--:|--:|--:|--:|"]
    for name, client in {"worker-check": "`Worker`, without DNS", "redis-py-check": "redis-py"}.items():
        lines.append(cells(client, results.rows[name].in_flight, *_figures(results.rows[name])))
    ratio = report.quoted(Ratio("worker-check", "redis-py-check"), results.rows)
    return "\n".join([*lines, "", f"The ratio of the rates is {ratio}."])


def sizing(results: Results) -> str:
    """Return a table of what a node needs for checks that arrive at random times."""
    row = results.rows["serve-random"]
    cores = row.median(lambda sample: sample.server_seconds / sample.seconds)
    memory = row.median(lambda sample: sample.memory_bytes / 1e6)
    return "\n".join(
        [
            "| Checks/s | Median | p99 | Cores for all three nodes | Memory of a node, without the page cache |",
            "|--:|--:|--:|--:|--:|",
            cells(*_figures(row), f"{cores:.1f}", f"{rounded(memory)} MB"),
        ]
    )


def failover(results: Results) -> str:
    """Return a sentence about the pause after the leader's end."""
    row = results.rows["failover"]
    failed = f" **{row.errors} checks failed.**" if row.errors else ""
    pause = spread(row.values("pause_seconds"))
    return f"When the leader's process was killed under load, checks paused for {pause} seconds.{failed}"
