"""Greylist checks of varied mail, ours and its rivals, in interleaved rounds. docs/performance.md has the method."""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from pathlib import Path
from typing import Final

from benchmarks import cases, mail, report, rounds
from benchmarks.load import Window
from benchmarks.results import ROOT, Results, Row, commit, machine
from benchmarks.rounds import Case

DIRECTORY: Final = ROOT / "build/bench"
MILLION: Final = 1_000_000


def _parser() -> argparse.ArgumentParser:
    known = "; ".join(f"{name}: {' '.join(c.name for c in group)}" for name, group in cases.groups(None, "").items())
    parser = argparse.ArgumentParser(prog="./run bench", description=__doc__)
    add = parser.add_argument
    add("cases", nargs="*", default=["targets"], metavar="CASE", help=f"cases or groups (default: targets). {known}")
    add("--baseline", type=Path, metavar="PATH", help="another checkout with a .venv, or its Python: for base-*")
    add("--rounds", type=int, default=3, help="default: %(default)s")
    add("--seconds", type=float, default=report.SUSTAINED_SECONDS, help="of a case in a round (default: %(default)s)")
    add("--warm-up", type=float, default=1, help="seconds before that (default: %(default)s)")
    add("--seed", type=int, default=1, help="of the mail, and of the curve's keys (default: %(default)s)")
    add("--directory", type=Path, default=DIRECTORY, help="for the servers' data: choose a real disk")
    add("--json", type=Path, metavar="FILE", help="for the samples (default: results.json in the directory)")
    add("--from", dest="source", type=Path, metavar="FILE", help="measure nothing, and report these samples")
    add("--write", action="store_true", help="put the table and the plot into docs/performance.md")
    add("--profile", default="", metavar="COMMAND", help="runs for each server's {pid} and {name}, and ends by SIGINT")
    add = parser.add_argument_group("measurements of one part, instead").add_argument
    add("--table", type=int, nargs="?", const=MILLION, metavar="TRIPLETS", help="cost of clean-up and statistics")
    add("--lists", type=int, nargs="?", const=100_000, metavar="ENTRIES", help="cost of long lists")
    add("--memory", type=int, nargs="?", const=MILLION, metavar="ROWS", help="a node's memory with a large table")
    add("--curve", action="store_true", help="what a new key costs the disk, by the size of its table")
    add("--counted", action="store_true", help="entries, fsyncs, messages and bytes of 1,000 checks")
    add("--timeline", action="store_true", help="each check's time while nodes stop, return and join")
    return parser


def _choose(parser: argparse.ArgumentParser, names: list[str], baseline: Path | None) -> list[Case]:
    python = baseline and (baseline / ".venv/bin/python" if baseline.is_dir() else baseline).absolute()
    if python and not python.exists():
        parser.error(f"--baseline: {python} does not exist; `./run demo` in that checkout makes it")
    groups = cases.groups(python, commit(python.parent) if python else "")
    if unknown := set(names) - set(groups) - {case.name for group in groups.values() for case in group}:
        parser.error(f"there is no case {', '.join(sorted(unknown))}; --help lists them")
    chosen = [case for name, group in groups.items() for case in group if name in names or case.name in names]
    if not python and any(name.startswith("base-") for name in names):
        parser.error("the cases base-* need --baseline")
    if not python and "targets" in names:
        print("Without --baseline the cases base-* and their targets are left out.")
    return [case for case in chosen if python or not case.name.startswith("base-")]


def _compare(chosen: list[Case], options: argparse.Namespace) -> Results:
    file = options.json or options.directory / "results.json"
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        work = Path(name).resolve()
        work.chmod(0o711)  # Servers that refuse to run as root have to reach their data.
        results = Results(commit(), machine(work), options.seconds, options.seed)
        window = Window(0, options.seconds, options.warm_up, work / "mail", options.profile, options.seed)
        mail.write_origins(window.mail, options.seed)
        print(f"{results.machine}. Samples go to {file}.", flush=True)
        for case, sample in rounds.measure(chosen, options.rounds, window, work / "data"):
            results.rows.setdefault(case.name, Row(case.label, case.in_flight)).samples.append(sample)
            results.save(file)
            print(report.progress(case.name, sample), flush=True)
    return results


def _measure_part(options: argparse.Namespace) -> int | None:
    from benchmarks import curve, lists, table, timeline
    from benchmarks.objects import memory
    from tests.support import counted_work

    if options.table:
        return table.run(options.directory, options.table, options.seconds)
    if options.lists:
        return lists.run(options.directory, options.lists)
    if options.memory:
        memory.run(options.directory / "memory", options.memory)
    elif options.curve:
        curve.run(options.directory / "curve", options.seed)
    elif options.timeline:
        timeline.run(options.directory / "timeline", options.directory / "timeline.png")
    else:
        counted_work.show(options.directory)
    return None


def main() -> None:
    parser = _parser()
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.directory.mkdir(parents=True, exist_ok=True)
    if any((options.table, options.lists, options.memory, options.curve, options.counted, options.timeline)):
        sys.exit(_measure_part(options))
    if options.source:
        results = Results.load(options.source)
    else:
        results = _compare(_choose(parser, options.cases, options.baseline), options)
    print(f"\n{report.table(results)}")
    if options.write:
        if objections := report.objections(results):
            sys.exit(f"The page was not written: {'; '.join(objections)}.")
        report.write(results)


if __name__ == "__main__":
    main()
