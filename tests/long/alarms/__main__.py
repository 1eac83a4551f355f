"""Test the alarms of real `raftcluster serve` processes: `python -m tests.long.alarms`.

The program first causes each fault of `faults`, and tests its alarm in both directions (see `both_ways`). Faults of
disks need root. It then measures how soon the failures of three nodes under load are announced. `--faults [NAME...]`
runs only the first part. `--failures`, `--freezes`, `--slow-disks` and `--quiet` run only the second.

Each failure kills, stops or pauses a random member. The times run from the signal, and from the member's return (its
event `node-started`, or SIGCONT), until the alarm command has run. Each freeze stops all writes to the file system of a
random member. Any other run of the alarm command is a false alarm.
"""

import argparse
import random
import signal
import statistics
import sys
import tempfile
from functools import partial
from pathlib import Path

from raftcluster import read_events
from tests.chaos.volumes import FaultyVolume, LoopVolume, Volume
from tests.long.alarms import both_ways
from tests.long.alarms.campaign import running
from tests.long.alarms.faults import CASES
from tests.support.checkout import ROOT

FAILURES = 50
TARGET_SECONDS = {"decided again": 5.0, "announced": 10.0, "ended": 10.0}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", nargs="*", metavar="NAME", help="names of faults or alarms; by default all")
    parser.add_argument("--code", type=Path, default=ROOT, help="the checkout that the nodes of the faults run")
    parser.add_argument("--failures", type=int, default=0, help=f"default: {FAILURES}")
    disks = parser.add_mutually_exclusive_group()
    disks.add_argument("--freezes", type=int, default=0, help="instead of failures (root)")
    disks.add_argument("--slow-disks", type=float, default=0, metavar="SECONDS", help="for each sync (root)")
    parser.add_argument("--quiet", type=float, default=0, metavar="MINUTES", help="load without failures")
    parser.add_argument("--rate", type=float, default=300, help="checks a second, at most")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Nothing may stay frozen or mounted.
    wants_faults = given.faults is not None
    wants_failures = any((given.failures, given.freezes, given.slow_disks, given.quiet))
    results = []
    if wants_faults or not wants_failures:
        results.append(cause_faults(given.faults, given.code))
    if wants_failures or not wants_faults:
        results.append(measure(given))
    sys.exit(not all(results))


def cause_faults(names, code):
    """Test the alarms of these faults, or of all. Return True if all have passed."""
    if unknown := {*(names or ())} - {name for case in CASES for name in (case.name, case.code)}:
        sys.exit(f"unknown faults: {', '.join(sorted(unknown))}; see CASES in tests/long/alarms/faults.py")
    cases = [case for case in CASES if not names or {case.name, case.code} & {*names}]
    with tempfile.TemporaryDirectory() as folder:
        return both_ways.run(cases, Path(folder), code.resolve())


def measure(given):
    """Let nodes fail under load. Return True if each failure was announced in time, and nothing else."""
    print(f"seed {given.seed}", flush=True)
    chance, times = random.Random(given.seed), []
    slow = partial(FaultyVolume, seed=given.seed, parallel=True)
    volume = LoopVolume if given.freezes else slow if given.slow_disks else Volume
    with tempfile.TemporaryDirectory() as folder, running(Path(folder), volume, given.rate) as campaign:
        nodes = campaign.cluster.nodes
        if given.slow_disks:
            for each in campaign.volumes.values():
                each.command(delay=given.slow_disks)
        for _ in range(0 if given.quiet else given.freezes or given.failures or FAILURES):
            campaign.ended.wait(2 * chance.random() * bool(given.freezes))
            times.append(campaign.freeze(chance.choice(nodes)) if given.freezes else campaign.fail(chance))
        campaign.ended.wait(60 * given.quiet or TARGET_SECONDS["announced"])
        campaign.ended.set()
        false = campaign.unexpected()
        if given.quiet:
            events = [each for node in nodes for each in read_events(node.directory)]
            false += [(each["time"], each["message"]) for each in events if each["event"] == "alarm-raised"]
    if times:
        for name in times[0]:
            seconds = [each[name] for each in times]
            met, median = sum(each <= TARGET_SECONDS[name] for each in seconds), statistics.median(seconds)
            print(f"{name}: {met} of {len(seconds)} in time, median {median:.1f} s, at most {max(seconds):.1f} s")
    checks, undecided = next(campaign.checks), sum(map(len, campaign.undecided.values()))
    print(f"{checks} checks, {undecided} undecided, {len(false)} false or repeated announcements", *false, sep="\n")
    return not false and all(each[name] <= TARGET_SECONDS[name] for each in times for name in each)


if __name__ == "__main__":
    main()
