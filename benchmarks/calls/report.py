"""The ratios of one run, and their targets."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from benchmarks.calls.cases import (
    CHANGES,
    CHANGING_COMMANDS,
    OTHER_CHANGES,
    READING_COMMANDS,
    SMALL_WRITES,
    TRIPLETS_OF,
)
from benchmarks.calls.timing import Timing
from tests.library.generated_calls import is_closed_to_workers

USUAL: Final = 1
LARGE: Final = 10
LISTING_LINES: Final = 1_000
"""A listing prints more lines at the larger site, and at least this many. Fewer would only show its fixed cost."""
READ_SECONDS: Final = 0.0005
"""A read that is quicker than this on the node would only show the fixed cost of a call through a socket."""
WORST: Final = 10

Timings = dict[tuple[str, str, int], Timing]
"""The timings by way, name and scale."""


class Target(NamedTuple):
    """The least ratio that each of a group of calls should reach."""

    text: str
    least: float


ASYNCIO: Final = Target("an asyncio write from 1,000 tasks, times `Counter.add`", 0.3)
LISTING: Final = Target("a listing's lines a second, times `greylist export`", 0.5)
HELD_MAIL: Final = Target("held messages a second, each with its file, times `greylist export`", 0.3)
READ: Final = Target("a read from a worker, times the same on the node", 0.5)
WORKER: Final = Target("a small write from a worker, times its `Dict.set`", 0.7)
IMPORT: Final = Target("importing triplets, times `check_many`", 0.6)
GROWTH: Final = Target("a single change at ten times the data, times the usual size", 0.5)
TARGETS: Final = (ASYNCIO, LISTING, HELD_MAIL, READ, WORKER, IMPORT, GROWTH)


class Ratio(NamedTuple):
    """The speed of a call, as a multiple of the one that its target compares it with."""

    target: Target
    name: str
    way: str
    value: float


def write_beside(way: str, name: str) -> str | None:
    """Return the call that is timed after each small write, because a machine's speed drifts within a run."""
    if name not in SMALL_WRITES:
        return None
    return {"worker": "Dict.set", "tasks": "Counter.add", "worker-tasks": "Counter.add"}.get(way)


def reference(way: str, name: str) -> tuple[str, str]:
    """Return the way and the name of what an import, a listing or a worker's read is compared with, or else its own."""
    if name in TRIPLETS_OF:
        return "worker" if way == "cli" else way, "greylist.check_many"
    if way == "worker" and name not in CHANGES and not is_closed_to_workers(name):
        return "node", name
    return way, "greylist export" if name in READING_COMMANDS and way == "cli" else name


def ratios(timings: Timings) -> Iterator[Ratio]:
    """Yield every ratio whose two sides were measured."""
    for (way, name, scale), timing in timings.items():
        usual = timings[way, name, USUAL]
        if timing.beside:
            yield Ratio(WORKER if way == "worker" else ASYNCIO, name, way, timing.beside / timing.seconds)
        if scale == LARGE and name in {*SMALL_WRITES, *OTHER_CHANGES, *CHANGING_COMMANDS}:
            yield Ratio(GROWTH, name, way, usual.seconds / timing.seconds)
        other_way, other_name = reference(way, name)
        if (other_way, other_name) == (way, name) or (other := timings.get((other_way, other_name, scale))) is None:
            continue
        speed = other.seconds / timing.seconds
        if name in TRIPLETS_OF and scale == USUAL:
            yield Ratio(IMPORT, name, way, speed * TRIPLETS_OF[name] / TRIPLETS_OF[other_name])
        elif other_name == name and other.seconds > READ_SECONDS:
            yield Ratio(READ, name, way if scale == USUAL else f"{way}, ten times", speed)
        elif timing.lines >= LISTING_LINES and timing.lines > usual.lines:
            yield Ratio(
                HELD_MAIL if name == "quarantine list" else LISTING, name, way, speed * timing.lines / other.lines
            )


def line(way: str, name: str, timings: list[Timing]) -> str:
    """Return the line for one call, with a column for each scale."""
    cells = []
    for timing in timings:
        if way.endswith("tasks"):
            cells.append(f"{1 / timing.seconds:10,.0f}/s" + (f", {timing.timeouts} timeouts" * bool(timing.timeouts)))
        else:
            count = TRIPLETS_OF.get(name, timing.lines if timing.lines >= LISTING_LINES else 0)
            cells.append(f"{timing.seconds * 1000:9,.2f} ms" + (f" {count / timing.seconds:9,.0f}/s" * bool(count)))
    if timings[0].beside:
        cells[0] += f" ({timings[0].beside / timings[0].seconds:.2f})"
    return f"{way:13}{name:32}{''.join(cell.ljust(26) for cell in cells)}".rstrip()


def summary(timings: Timings) -> str:
    """Return the worst ratio for each target, and the calls that are furthest below their targets."""
    found = sorted(ratios(timings), key=lambda each: each.value / each.target.least)
    lines = ["| Ratio | Target | Worst | Of | Below the target |", "|---|--:|--:|---|--:|"]
    for target in TARGETS:
        if own := [each for each in found if each.target == target]:
            missed = sum(each.value < target.least for each in own)
            worst = f"{own[0].value:.2f} | `{own[0].name}` ({own[0].way})"
            lines.append(f"| {target.text} | {target.least} | {worst} | {missed} of {len(own)} |")
    lines += ["", "| Worst gaps | Way | Ratio | Target | Kind |", "|---|---|--:|--:|---|"]
    lines += [
        f"| `{each.name}` | {each.way} | {each.value:.2f} | {each.target.least} | {each.target.text} |"
        for each in found[:WORST]
    ]
    return "\n".join(lines)
