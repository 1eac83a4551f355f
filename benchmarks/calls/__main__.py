"""Times every public call and command, at a usual size and at ten times that. benchmarks/README.md has the method."""

import argparse
import secrets
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from benchmarks.calls import cases, report, timing
from benchmarks.calls.report import LARGE, USUAL, Timings
from benchmarks.calls.site import Site
from tests.support.smtp_server import SmtpServer

WAYS: Final = ("node", "worker", "cli", "tasks", "worker-tasks")
"""The tasks come last, because they add so much data."""


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./run bench --calls", description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", default=["*"], metavar="PATTERN", help="such as 'config.*' or 'greylist list'")
    add("--ways", nargs="+", choices=WAYS, default=WAYS, help="default: all")
    add("--usual", action="store_true", help="leave out the site with ten times the data")
    add("--seconds", type=float, default=0.06, help="for each call, way and size (default: %(default)s)")
    add("--seed", type=int, default=secrets.randbelow(10**6), help="of all inputs (default: a fresh one)")
    add("--directory", type=Path, default=Path("/var/tmp"), help="for the data: a real disk (default: %(default)s)")
    return parser


def _plan(site: Site, options: argparse.Namespace) -> list[tuple[str, list[str]]]:
    """Return the ways in turn, each with its names: the chosen ones, and those that they are compared with."""
    with site.running(is_embedded=True):
        calls = [*cases.public_calls(site.handle), cases.LARGE_READ]
        awaited = [path for path in calls if path in cases.SMALL_WRITES and site.method(path, "a")]
    names = {"node": calls, "worker": calls, "cli": cases.public_commands(), "tasks": awaited, "worker-tasks": awaited}
    chosen = {
        (way, name)
        for way in options.ways
        for name in names[way]
        if any(fnmatchcase(name, pattern) for pattern in options.patterns)
    }
    chosen |= {report.reference(*each) for each in chosen}
    # Imports end their way, because they make the usual site larger. The large value ends the run, because every
    # listing of the configuration would include it.
    large = [(way, [cases.LARGE_READ]) for way in WAYS if (way, cases.LARGE_READ) in chosen]
    chosen -= {(way, cases.LARGE_READ) for way in WAYS}
    turns = [
        (way, sorted((name for name in names[way] if (way, name) in chosen), key=cases.TRIPLETS_OF.__contains__))
        for way in WAYS
    ]
    return [turn for turn in turns if turn[1]] + large


def _time(site: Site, way: str, name: str, seconds: float) -> timing.Timing:
    if way == "cli":
        if name in cases.COMMANDS:
            return timing.time_command(site, name, cases.COMMANDS[name], seconds)
    elif case := cases.case_of(name, site.method(name)):
        is_awaited = way.endswith("tasks")
        return timing.time_tasks(site, name, case) if is_awaited else timing.time_call(site, name, case, seconds)
    raise LookupError("benchmarks/calls/cases.py has no case for it")


def _measure(sites: list[Site], way: str, names: list[str], seconds: float, timings: Timings) -> Iterator[str]:
    """Time the calls of one way, add them to `timings`, and yield a line for each that fails."""
    with ExitStack() as running:
        for site in sites:
            running.enter_context(site.running(is_embedded=way in ("node", "tasks")))
        for name in names:
            try:
                found = {site.scale: _time(site, way, name, seconds) for site in reversed(sites)}
                if (other := report.write_beside(way, name)) is not None:
                    found[USUAL] = found[USUAL]._replace(beside=_time(sites[0], way, other, seconds).seconds)
            except Exception as error:  # noqa: BLE001 - One failure must not cost the whole run.
                yield f"{way:13}{name:32}failed: {error!r}"
            else:
                timings.update({(way, name, scale): each for scale, each in found.items()})
                print(report.line(way, name, [found[site.scale] for site in sites]), flush=True)


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = build_parser()
    options = parser.parse_args()
    print(f"Seed {options.seed}. Filling the sites.", flush=True)
    timings: Timings = {}
    failures: list[str] = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="calls-", dir=options.directory)))
        release = f"127.0.0.1:{stack.enter_context(SmtpServer()).port}"

        def formed(scale: int) -> Site:
            site = Site(folder / str(scale), scale, options.seed, release)
            stack.enter_context(site.formed())
            return site

        sites = [formed(USUAL)]
        plan = _plan(sites[0], options)
        if not plan:
            parser.error("no call or command matches")
        if not options.usual and not all(way.endswith("tasks") for way, _ in plan):
            sites.append(formed(LARGE))
        print(f"{'Way':13}{'Call':32}{'Usual size':>12}{'Ten times':>26}")
        for way, names in plan:
            failures += _measure(sites[:1] if way.endswith("tasks") else sites, way, names, options.seconds, timings)
    print("", report.summary(timings), *failures, f"Seed {options.seed}.", sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
