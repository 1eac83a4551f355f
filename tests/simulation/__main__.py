"""The command line of the simulation.

    python -m tests.simulation --ci
        Run 500 seeds over the full profiles and 500 over the light ones.
    python -m tests.simulation --profile power --seeds 0:200
        Run some seeds of one profile.
    python -m tests.simulation --profile power --seed 17 --story
        Run one seed and print what happens in it.
    python -m tests.simulation --profile power --seed 17 --without ack_gate
        Run one seed with a guard switched off, which should make it fail.
    python -m tests.simulation --long DONE.txt --seeds 1000:11000
        Run many seeds in batches, and note the finished batches in DONE.txt.
    python -m tests.simulation --mutation
        Switch off each guard in turn, and show what fails without it.
    python -m tests.simulation --mutation --profile observers
        Do the same with the mechanisms for observers.
    python -m tests.simulation --kills 200
        Kill the leader 200 times while checks are counted.
    python -m tests.simulation --targets
        Test each quantitative guarantee, in 200 runs each.
    python -m tests.simulation --soak 24
        Run for 24 hours of virtual time, and check that nothing bounded grows.

The exit code is 1 if a run has violated anything; each such run is named, with the command that repeats it. With `--ci`
it is also 1 if some kind of fault never occurred.
"""

import argparse
import gc
import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Final

from raftcluster.consensus import rollback_detector, table_comparer
from raftcluster.consensus.guard import GUARDS
from raftcluster.node.planned_stop import STOP_RULES
from tests.simulation import counting, observers, soak, targets
from tests.simulation.faults import KINDS
from tests.simulation.mutation import killed_by
from tests.simulation.profiles import PROFILES
from tests.simulation.reconciler import DATE_CHECKS
from tests.simulation.simulation import LIGHT, Outcome, simulate

CI_SEEDS: Final = 500
GC_THRESHOLD: Final = 20_000  # net allocations between two garbage collections
BATCH_SEEDS: Final = 10  # seeds that a worker takes at once
LONG_BATCH_SEEDS: Final = 100  # seeds per line of the list of those done
SHOWN: Final = (
    "elections",
    "acknowledged",
    "reads",
    "bounded reads",
    "crashes",
    "strikes",
    "snapshots",
    "truncations",
    "voters added",
    "voters removed",
    "checkpoints",
    "passed",
    "timelines",
)
SHOWN_OF_OBJECTS: Final = (
    *("elections", "acknowledged", "reads", "repetitions", "unknown outcomes"),
    *("partitions", "crashes", "power cuts", "snapshots"),
)

SeedBatch = tuple[str, int, int]
"""(profile, first seed, end)"""


def seed_batches(profiles: Iterable[str], first: int, end: int, size: int) -> list[SeedBatch]:
    """Split the range of seeds into batches, alternating between the profiles."""
    return [(p, at, min(at + size, end)) for at in range(first, end, size) for p in profiles]


def run_batch(batch: SeedBatch, disabled: Collection[str] = ()) -> list[Outcome]:
    """Run the seeds of one batch. This is called in a worker process."""
    profile, first, end = batch
    return [simulate(profile, seed, disabled) for seed in range(first, end)]


def reduce_garbage_collection() -> None:
    """Make the garbage collector run less often, since looking for cycles took an eighth of the time.

    The objects that exist by now are exempt from collection, and a run's garbage waits until there is much of it.
    """
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)


def run_batches(
    work: list[SeedBatch], workers: int, disabled: Collection[str]
) -> Iterator[tuple[SeedBatch, list[Outcome]]]:
    """Run all batches, and yield each with its outcomes."""
    if workers == 1:
        reduce_garbage_collection()
        yield from ((batch, run_batch(batch, disabled)) for batch in work)
        return
    # Only a fork finds the functions of a package's `__main__`, and that is not the default.
    with ProcessPoolExecutor(
        workers, multiprocessing.get_context("fork"), initializer=reduce_garbage_collection
    ) as pool:
        yield from zip(work, pool.map(run_batch, work, [disabled] * len(work)), strict=True)


class Summary:
    """Event counts by profile, and the number of failed runs."""

    def __init__(self, disabled: Collection[str]) -> None:
        self._without = f" --without {' '.join(disabled)}" if disabled else ""
        self._counts: dict[str, Counter[str]] = {}
        self.bad = 0

    def add(self, outcome: Outcome) -> None:
        """Count the outcome, and print its first violation at once."""
        counts = self._counts.setdefault(outcome.profile, Counter())
        counts.update(outcome.counts)
        counts["seeds"] += 1
        counts["bad"] += bool(outcome.violations)
        if outcome.violations:
            self.bad += 1
            print(f"{outcome.profile}/{outcome.seed}: {outcome.violations[0]}")
            print(
                f"    python -m tests.simulation --profile {outcome.profile} --seed {outcome.seed}"
                f"{self._without} --story",
                flush=True,
            )

    def show(self) -> None:
        """Print one line for each profile."""
        for profile, counts in self._counts.items():
            shown = ", ".join(
                f"{counts[name]} {name}"
                for name in (counts if profile in LIGHT else SHOWN_OF_OBJECTS if profile == "objects" else SHOWN)
                if name not in ("seeds", "bad")
            )
            print(f"{profile:20} {counts['seeds']:5} seeds, {counts['bad']} bad: {shown}")

    def show_faults(self) -> list[str]:
        """Print how often each kind of fault occurred, and return the kinds that never did."""
        total = sum(self._counts.values(), Counter[str]())
        print("faults: " + ", ".join(f"{total[kind]} {kind}" for kind in KINDS))
        return [kind for kind in KINDS if not total[kind]]


def parse_range(text: str) -> tuple[int, int]:
    """Parse `A:B`."""
    first, _, end = text.partition(":")
    return int(first), int(end)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ci", action="store_true", help=f"{CI_SEEDS} seeds over every profile")
    parser.add_argument(
        "--long", type=Path, metavar="DONE", help="skip the portions that this file lists, add those done"
    )
    parser.add_argument("--profile", choices=sorted([*PROFILES, *LIGHT]), help="only this one")
    parser.add_argument("--seeds", type=parse_range, metavar="A:B", help="from A to below B, of each profile")
    parser.add_argument("--seed", type=int)
    parser.add_argument("--story", action="store_true", help="tell what happens")
    parser.add_argument(
        "--without",
        nargs="+",
        default=[],
        metavar="GUARD",
        choices=sorted(
            [
                *GUARDS,
                *rollback_detector.CHECKS,
                *table_comparer.CHECKS,
                *DATE_CHECKS,
                *observers.MECHANISMS,
                *STOP_RULES,
            ]
        ),
        help="guards to leave out",
    )
    parser.add_argument(
        "--targets", action="store_true", help=f"what is promised with a figure, {targets.RUNS} runs each"
    )
    parser.add_argument("--kills", type=int, metavar="N", help="the leader is killed so often while checks are counted")
    parser.add_argument("--soak", type=float, metavar="HOURS", help="so much virtual time: does anything grow?")
    parser.add_argument("--mutation", action="store_true", help="leave out each guard in its turn: something must fail")
    parser.add_argument("--workers", type=int, default=2, help="processes (2)")
    return parser.parse_args()


def mutate(guards: Collection[str]) -> int:
    """Disable each guard in turn, and print what fails. Return 1 if a mutant survives."""
    killed = 0
    for guard in guards:
        killer = killed_by(guard)
        killed += killer is not None
        print(f"{guard:18} {killer or 'SURVIVES: nothing fails without it'}", flush=True)
    print(f"killed {killed} of {len(guards)}")
    return 0 if killed == len(guards) else 1


def main() -> int:
    args = arguments()
    if args.mutation:
        return mutate(observers.MECHANISMS if args.profile == "observers" else GUARDS)
    if args.targets:
        return targets.report()
    if args.kills:
        return counting.report(args.kills, args.seed or 1)
    if args.soak is not None:
        return soak.report(args.soak, args.seed or 0)
    profiles = [args.profile] if args.profile else [*PROFILES, *LIGHT]
    summary = Summary(args.without)
    began = time.monotonic()
    if args.seed is not None:
        for profile in profiles:
            summary.add(simulate(profile, args.seed, args.without, print if args.story else None))
    else:
        if args.ci:
            groups = [[p for p in profiles if p in kind] for kind in (PROFILES, LIGHT)]
            work = [
                each
                for group in groups
                if group
                for each in seed_batches(group, 0, -(-CI_SEEDS // len(group)), BATCH_SEEDS)
            ]
        else:
            first, end = args.seeds or (0, 20)
            work = seed_batches(profiles, first, end, LONG_BATCH_SEEDS if args.long else BATCH_SEEDS)
        if args.long and args.long.exists():
            done = set(args.long.read_text().splitlines())
            work = [batch for batch in work if _line(batch) not in done]
        for batch, outcomes in run_batches(work, args.workers, args.without):
            for outcome in outcomes:
                summary.add(outcome)
            if args.long and not any(outcome.violations for outcome in outcomes):
                with args.long.open("a") as file:
                    file.write(_line(batch) + "\n")
    summary.show()
    lacking = summary.show_faults() if args.ci else []
    if lacking:
        print(f"never came about: {', '.join(lacking)}")
    print(f"{summary.bad} bad, {time.monotonic() - began:.1f} s")
    return 1 if summary.bad or lacking else 0


def _line(batch: SeedBatch) -> str:
    profile, first, end = batch
    return f"{profile} {first}:{end}"


if __name__ == "__main__":
    sys.exit(main())
