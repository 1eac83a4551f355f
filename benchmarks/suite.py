"""Measures the greylist's write throughput and other rates, beside other systems.

benchmarks/README.md has the method. The exit code is 1 if raftcluster has failed a check or a round,
or if another system could not be measured at all. It is 3 if something is not installed.
"""

import argparse
import os
import signal
import stat
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks import prerequisites
from benchmarks.prerequisites import Need
from benchmarks.support import mail
from benchmarks.support.load import Window
from benchmarks.support.paths import ROOT
from benchmarks.support.results import Results, Row, commit, machine, release
from benchmarks.throughput import cases, moved_site, publication, report, rounds, systems
from benchmarks.throughput.rounds import Case

DIRECTORY: Final = ROOT / "build/bench"
OPEN_DIRECTORY: Final = Path("/var/tmp")
ALL: Final = "all"
OTHERS: Final = """\
benchmarks with their own command (`python` is .venv/bin/python):
  python -m benchmarks                      greylist writes, in about a minute
  ./run bench --policy ADDRESS...           the throughput of running servers
  ./run bench --calls                       every call and command, at two sizes
  ./run bench --replay                      which mail of a day is delayed
  python -m benchmarks.disk FOLDER          reads and writes for each check
  python -m benchmarks.large_site FOLDER    joins and restarts with large tables
"""


def build_parser() -> argparse.ArgumentParser:
    known = "; ".join(f"{name}: {' '.join(c.name for c in group)}" for name, group in cases.groups().items())
    parser = argparse.ArgumentParser(
        prog="./run bench", description=__doc__, epilog=OTHERS, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    default = "default: those that are published, in about a quarter of an hour"
    add("cases", nargs="*", metavar="CASE", help=f"cases, groups, or `{ALL}` ({default}). {known}")
    add("--baseline", type=Path, metavar="PATH", help="another checkout with a .venv, or its Python: for base-*")
    add("--rounds", type=int, default=publication.ROUNDS, help="default: %(default)s")
    add("--seconds", type=float, help="of every case in a round (default: each case has its own)")
    add("--warm-up", type=float, help="seconds before that (default: each case has its own)")
    add("--seed", type=int, default=1, help="of the mail, its arrivals and the curve's keys (default: %(default)s)")
    add("--directory", type=Path, default=DIRECTORY, help="for the servers' data: choose a real disk")
    add("--json", type=Path, metavar="FILE", help="for the samples (default: results.json in the directory)")
    add("--from", dest="source", type=Path, metavar="FILE", help="measure nothing, and report these samples")
    add("--write", nargs="*", choices=publication.PAGES, help="measure and rewrite these pages, or all of them")
    add("--profile", default="", metavar="COMMAND", help="runs for each server's {pid} and {name}, and ends by SIGINT")
    add = parser.add_argument_group("measurements of one part, instead").add_argument
    add("--curve", action="store_true", help="what a new key costs the disk, by the size of its table")
    add("--counted", action="store_true", help="entries, fsyncs, messages and bytes of 1,000 checks")
    add("--distance", action="store_true", help="checks at hosts that are far apart, beside etcd (root)")
    return parser


def _choose(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[Case]:
    """Return the cases that the command line names, or else the published ones."""
    baseline = options.baseline
    python = baseline and (baseline / ".venv/bin/python" if baseline.is_dir() else baseline).absolute()
    if python and not python.exists():
        parser.error(f"--baseline: {python} does not exist; `./run demo` in that checkout makes it")
    pages = options.write or publication.PAGES
    names = set(options.cases or (name for page in pages for name in publication.NAMES.get(page, ())))
    if ALL in names:
        names = names - {ALL} | set(cases.HEADINGS)
    groups = cases.groups(python)
    if unknown := names - set(groups) - {case.name for group in groups.values() for case in group}:
        parser.error(f"there is no case {', '.join(sorted(unknown))}; --help lists them")
    if not python and any(name.startswith(cases.BASE) for name in names):
        parser.error("the cases base-* need --baseline")
    is_whole = options.cases in ([], [ALL])
    is_altered = options.seconds or options.warm_up is not None or options.rounds < publication.ROUNDS
    if options.write and (not is_whole or is_altered):
        parser.error("--write publishes a whole run: name nothing or `all`, and keep its seconds, warm-up and rounds")
    chosen = [case for name, group in groups.items() for case in group if name in names or case.name in names]
    if not python:
        chosen = [case for case in chosen if not case.name.startswith(cases.BASE)]
    if options.seconds:
        chosen = [replace(case, seconds=options.seconds) for case in chosen]
    if options.warm_up is not None:
        chosen = [replace(case, warm_up=options.warm_up) for case in chosen]
    return chosen


def _reachable(directory: Path) -> Path:
    """Return the place for the servers' data. Those that refuse to run as root have to reach it as another user."""
    above = [directory.resolve(), *directory.resolve().parents]
    is_open = all(each.stat().st_mode & stat.S_IXOTH for each in above)
    return directory if is_open or os.geteuid() != 0 else OPEN_DIRECTORY


def _compare(chosen: list[Case], options: argparse.Namespace) -> Results:
    file = options.json or options.directory / "results.json"
    baseline = options.baseline
    baseline_name = release(baseline if baseline.is_dir() else baseline.parent) if baseline else ""
    with tempfile.TemporaryDirectory(dir=_reachable(options.directory)) as name:
        work = Path(name).resolve()
        work.chmod(0o711)
        results = Results(commit(), machine(work), options.seed, baseline_name)
        window = Window(0, 0, 0, work / "mail", options.profile, options.seed)
        mail.write_origins(window.mail, mail.draw_origins(options.seed))
        mail.write_origins(moved_site.origins_file(window.mail), moved_site.draw_origins(options.seed))
        print(f"{results.machine}. Data goes to {work}, samples to {file}.", flush=True)
        began = time.monotonic()
        for case, sample in rounds.measure(chosen, options.rounds, window, work / "data"):
            row = Row(case.label, case.in_flight, case.seconds, case.stored, case.figure)
            results.rows.setdefault(case.name, row).samples.append(sample)
            results.save(file)
            print(f"{time.monotonic() - began:4.0f} s  {report.progress(case.name, case.figure, sample)}", flush=True)
    return results


def _measure_part(options: argparse.Namespace) -> int:
    """Measure the part that an option names, and return the exit code. A part without one raises if it fails.

    Each part is imported after its own prerequisites are checked, so that it does not need those of the others.
    """
    if options.distance:
        if os.geteuid() != 0:
            sys.exit("--distance makes network namespaces, so run it as root.")
        prerequisites.require([systems.SETPRIV, Need("ip", "iproute2"), *systems.ETCD])
        from benchmarks import distance

        return distance.run(options.directory, options.seconds or distance.SECONDS, options.seed)
    if options.curve:
        from benchmarks.disk import curve

        curve.run(options.directory / "curve", options.seed)
    else:
        from tests.support import counted_work

        counted_work.show(options.directory)
    return 0


def _publish(results: Results, pages: list[str]) -> None:
    """Write the pages for which the run is fit, and then exit if there are others."""
    refusals = []
    for page in pages:
        if objections := publication.objections(results, page):
            refusals.append(f"{publication.PAGES[page]} was not written: {'; '.join(objections)}.")
        else:
            publication.write(results, page)
    if refusals:
        sys.exit("\n".join(refusals))


def _run(parser: argparse.ArgumentParser, options: argparse.Namespace) -> int:
    if options.curve or options.counted or options.distance:
        return _measure_part(options)
    chosen = [] if options.source else _choose(parser, options)
    needed = [each for case in chosen for each in systems.prerequisites_of(case)]
    prerequisites.require(needed)
    results = Results("", "", options.seed, "")
    if options.source or chosen:
        results = Results.load(options.source) if options.source else _compare(chosen, options)
        print(f"\n{report.table(results)}")
    pages = options.write or []
    if publication.README in pages:
        command = [sys.executable, "-m", "benchmarks", "--directory", str(options.directory.resolve())]
        publication.write_headline(subprocess.check_output(command, cwd=ROOT, text=True))
    _publish(results, [page for page in pages if page != publication.README])
    if failures := [reason for case in chosen if (reason := systems.failure(case, results.rows[case.name]))]:
        print(f"The run failed: {'; '.join(failures)}.", file=sys.stderr)
        return 1
    return 0


def main() -> int:
    """Run what the command line names, and return the exit code."""
    parser = build_parser()
    options = parser.parse_args()
    if options.rounds < 1 or (options.seconds is not None and options.seconds <= 0):
        parser.error("--rounds and --seconds must be positive")
    if options.write == []:
        options.write = [*(publication.SAMPLES if options.source else publication.PAGES)]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    prerequisites.search_sbin()
    options.directory.mkdir(parents=True, exist_ok=True)
    return _run(parser, options)


if __name__ == "__main__":
    sys.exit(main())
