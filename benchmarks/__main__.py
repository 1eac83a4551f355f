"""`python -m benchmarks`: durable greylist checks, ours and its rivals, interleaved in one run."""

from __future__ import annotations

import argparse
import json
import secrets
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from types import FrameType

from rich.console import Console

from benchmarks import curve, lists, maillog, plot, report, scale, table, timeline
from benchmarks.load import HEADLINE, IN_FLIGHT, Peer, Sample
from benchmarks.objects import comparison, memory
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.hashicorp import Hashicorp
from benchmarks.peers.ours import Ours, OurServers, OursFilled
from benchmarks.peers.postgres import Postgres
from benchmarks.peers.postgrey import Postgrey
from benchmarks.peers.redis import Redis
from benchmarks.peers.valkey import Valkey
from benchmarks.rounds import Plan, Rounds
from tests.support import counted_work

DIRECTORY = Path(__file__).parent.parent / "build" / "bench"
SYSTEMS: list[tuple[str, Callable[[Path], Peer]]] = [
    ("etcd", Etcd),
    ("ours", Ours),
    ("hashicorp", Hashicorp),
    ("hashicorp", partial(Hashicorp, at_leader=True)),
    ("valkey", Valkey),
    ("redis", Redis),
    ("postgres", Postgres),
    ("ours", OurServers),
    ("postgrey", Postgrey),
    ("ours", partial(OurServers, nodes=1)),
]
"""In the order of a round: the two sides of each target are neighbours."""
OBJECTS = "objects"
"""No system of the greylist's rounds: replicated objects beside PySyncObj's, in rounds of their own."""
PEERS = sorted({OBJECTS, *(name for name, _ in SYSTEMS)})
USUAL = f"ours,hashicorp,etcd,{OBJECTS}"
WIDTH_WITHOUT_TERMINAL = 140


def _levels(text: str) -> list[int]:
    known = [str(level) for level in IN_FLIGHT]
    if not {each.strip() for each in text.split(",")} <= set(known):
        raise argparse.ArgumentTypeError(f"{text!r}: choose from {','.join(known)}")
    return [int(each) for each in text.split(",")]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("--seconds", type=float, default=2.0, help="measured time of a cell (default %(default)s)")
    parser.add_argument("--warm-up", type=float, default=0.5, help="time before it (default %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="times that all cells are measured (default %(default)s)")
    parser.add_argument("--peers", help=f"which of {','.join(PEERS)} (default {USUAL})")
    parser.add_argument("--levels", type=_levels, help="checks in flight, such as 1,64,256 (default: all)")
    parser.add_argument(
        "--filled",
        type=int,
        nargs="?",
        const=1_000_000,
        metavar="TRIPLETS",
        help="instead of rivals: ours with a table of so many (default %(const)s) beside an empty one, at 256 in flight",
    )
    parser.add_argument("--full", action="store_true", help="all peers")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write everything there")
    parser.add_argument("--directory", type=Path, default=DIRECTORY, help="data goes there: choose a real disk")
    parser.add_argument("--limit", type=int, default=1800, help="the run is given up after so many seconds (1800)")
    parser.add_argument(
        "--table",
        type=int,
        nargs="?",
        const=1_000_000,
        metavar="TRIPLETS",
        help="instead: what clean-up and statistics cost a check with so many (default %(const)s); a turn has 5 x --seconds",
    )
    parser.add_argument(
        "--lists",
        type=int,
        nargs="?",
        const=100_000,
        metavar="ENTRIES",
        help="what long lists cost a check, and how soon all nodes have them",
    )
    parser.add_argument(
        "--maillog",
        type=int,
        nargs="?",
        const=10,
        metavar="PAIRS",
        help="instead: what the mail log costs a check, in so many pairs (default %(const)s) of --seconds each",
    )
    parser.add_argument(
        "--scale",
        type=int,
        nargs="?",
        const=1_000_000,
        metavar="TRIPLETS",
        help="instead: a table of so many (default %(const)s), more nodes, nodes that are lost; of ours, etcd and Redis, or "
        "of --peers; a cell has 5 x --seconds",
    )
    parser.add_argument(
        "--curve",
        action="store_true",
        help="instead: what a new key costs the disk, by the size of its table and of the generations of runs",
    )
    parser.add_argument(
        "--memory",
        type=int,
        nargs="?",
        const=1_000_000,
        metavar="ROWS",
        help="instead: a node's memory with so many (default %(const)s) in an object's table, and in the greylist's",
    )
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000), help="of the curve's keys (any)")
    parser.add_argument(
        "--counted", action="store_true", help="instead: entries, fsyncs, messages and bytes of 1,000 checks"
    )
    parser.add_argument(
        "--timeline", action="store_true", help="instead: each check's time while a cluster's life goes on"
    )
    parser.add_argument(
        "--plot", type=Path, metavar="FILE.png", help="instead: a plot of what a run has written, see --from"
    )
    parser.add_argument("--from", dest="source", type=Path, metavar="FILE.json", help="what --plot shows")
    options = parser.parse_args()
    if options.peers is None:
        options.peers = ",".join(PEERS) if options.full or options.scale else USUAL
    if unknown := set(options.peers.split(",")) - set(PEERS):
        parser.error(f"--peers {','.join(sorted(unknown))}: choose from {','.join(PEERS)}")
    if options.levels is None:
        options.levels = list(HEADLINE if options.filled else IN_FLIGHT)
    return options


def _give_up(number: int, frame: FrameType | None) -> None:
    raise SystemExit(f"the run was ended by signal {signal.Signals(number).name}")


def main() -> None:
    options = _arguments()
    if options.plot:
        plot.draw(json.loads(options.source.read_text()), options.plot)
        return
    if options.timeline:
        timeline.run(options.directory / "timeline", options.json)
        return
    if options.counted:
        options.directory.mkdir(parents=True, exist_ok=True)
        counted_work.show(options.directory)
        return
    if options.scale:
        found = scale.run(options.directory / "scale", options.scale, 5 * options.seconds, options.peers.split(","))
        if options.json:
            options.json.write_text(json.dumps(found, indent=1))
        return
    if options.curve:
        points = curve.run(options.directory / "curve", options.seed)
        if options.json:
            options.json.write_text(json.dumps(points, indent=1))
        return
    if options.memory:
        memory.run(options.directory / "memory", options.memory)
        return
    if options.table:
        raise SystemExit(table.run(options.directory, options.table, 5 * options.seconds))
    if options.lists:
        raise SystemExit(lists.run(options.directory, options.lists))
    if options.maillog:
        raise SystemExit(maillog.run(options.directory / "maillog", options.maillog, options.seconds))
    _compare(options)


def _compare(options: argparse.Namespace) -> None:
    """Measure the systems in rounds, and report."""
    for number in (signal.SIGALRM, signal.SIGTERM):
        signal.signal(number, _give_up)
    signal.alarm(options.limit)
    console = Console(width=None if sys.stdout.isatty() else WIDTH_WITHOUT_TERMINAL, highlight=False)
    options.directory.mkdir(parents=True, exist_ok=True)
    work = Path(tempfile.mkdtemp(dir=options.directory)).resolve()
    work.chmod(0o711)  # servers that refuse to run as root have to reach theirs
    data = work / "running" / "data"
    plan = Plan(options.rounds, options.seconds, options.warm_up, options.levels)

    def progress(what: str, sample: Sample) -> None:
        errors = f", {sample.errors} errors" if sample.errors else ""
        console.print(f"{what}: {sample.rate:,.0f}/s, p50 {sample.p50_ms:.3g} ms, p99 {sample.p99_ms:.3g} ms{errors}")

    try:
        environment = report.machine(work)
        console.print(f"Python {environment['python']}; extension: {environment['extension']}")
        peers: list[Peer]
        if options.filled:
            peers = [OursFilled(data, work / "filled", options.filled), Ours(data)]
        else:
            peers = [make(data) for name, make in SYSTEMS if name in options.peers.split(",")]
        cells = Rounds(plan, data.parent, progress).measure(peers)
        descriptions: dict[str, object] = {}
        for peer in peers:
            descriptions.setdefault(peer.name, peer.describe())
        has_objects = OBJECTS in options.peers.split(",") and not options.filled
        objects = comparison.measure(plan, data, progress) if has_objects else []
    finally:
        shutil.rmtree(work)
    if peers:
        report.show(console, cells, environment, descriptions, asdict(plan))
    if objects:
        comparison.show(console, objects)
    if options.json:
        found = report.as_json(cells, environment, descriptions, asdict(plan))
        options.json.write_text(json.dumps({**found, OBJECTS: [*map(asdict, objects)]}, indent=1, default=dict))


if __name__ == "__main__":
    main()
