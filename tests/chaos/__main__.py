"""Injects faults into real nodes in network namespaces, heals them, and checks the result. Run it as root:

    ./run chaos [--seconds S] [--long] [--nodes 3|4|5] [--seed N] [--only FAULT ...]
    ./run chaos --failover N [--nodes 3|4|5] [--seed N]
        Kill the leader N times with SIGKILL, and measure each outage.
    ./run chaos --matrix [--nodes 3|4|5]
        Check the exact timing at all pairs of nodes, whatever happens to the leader meanwhile.
    ./run chaos --kills N [--nodes 3|4|5] [--seed N]
        Kill the leader N times with SIGKILL while checks are counted.
    ./run chaos --distance
        Measure checks at a near host, before and after the leadership has left a far one.
    ./run chaos --distance --failover N
        Let the leader's host vanish N times at each of several distances, and measure the pauses at the policy ports.
    ./run chaos --power [--long] [--seconds S] [--seed N]
        Cut the power at every kind of moment, on disks that lose what was not synced.
    ./run chaos --stories N [--seed N] [--at-once N] [--no-shrink]
    ./run chaos --story '2 firewall: stop mx1, kill mx2' ...
        Play the stories of N seeds, or the given ones: faults in a row, and an operator who follows the advice.
    ./run chaos --histories N [--seed N] [--at-once N] [--no-shrink]
    ./run chaos --history '4: remove mx4 lost-after mx3, destroy mx1 twice' ...
        Likewise for histories: membership commands that are mistyped, repeated, interrupted or hit by a failing host.

A short run (at least 60 s) injects every kind of fault once; a member joins and leaves again, and a node is away until
only a snapshot can help it. `--long` takes at least ten minutes and two hundred faults, some of which last for up to
half a minute. With `--seconds` below 600 it prolongs faults too, but ends as a short run does. The seed fixes the order
and the targets of the faults, but not how the processes and the machine react to them. `--only` repeats just the given
kinds of fault, which helps to look into a problem.

Exit code 1 when a checker finds a violation, when a kind of fault did not take place, when the leader never changed, or
when the cluster does not recover; then the data, logs and histories are kept, and it says where.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from tests.chaos.campaign import Plan, campaign
from tests.chaos.counting import counting
from tests.chaos.distance import distance, distant_failovers
from tests.chaos.failover import failover
from tests.chaos.faults import KINDS
from tests.chaos.histories import history
from tests.chaos.histories.player import Player
from tests.chaos.power import power
from tests.chaos.stories.events import Events
from tests.chaos.stories.runner import stories
from tests.chaos.stories.story import generate, parse
from tests.chaos.timing import matrix
from tests.support.helpers import SEED

SECONDS = 60.0
LONG_SECONDS = 600.0
ISOLATED = "RAFTCLUSTER_CHAOS_ISOLATED"


class ShortPlan(Plan):
    """A plan that ends once its time is over and each kind of fault has occurred, even if it prolongs faults."""

    least = 1


def isolate() -> None:
    """Continue in a private mount namespace, so that mounts and named namespaces vanish however the process ends."""
    if ISOLATED not in os.environ:
        command = ["unshare", "--mount", "--propagation", "private", sys.executable, "-m", "tests.chaos"]
        os.execvpe("unshare", command + sys.argv[1:], {**os.environ, ISOLATED: "1"})


def main() -> int:
    """Run the mode that the command line selects, and return the exit code."""
    parser = argparse.ArgumentParser(prog="./run chaos")
    parser.add_argument(
        "--seconds", type=float, help="how long there are faults, at least (default: 60, with --long 600)"
    )
    parser.add_argument("--long", action="store_true", help="more faults, and longer ones")
    parser.add_argument("--nodes", type=int, choices=(3, 4, 5), default=3)
    parser.add_argument("--seed", type=int, default=SEED, help="of the faults (default: $SEED, or 1)")
    names = [kind.name for kind in KINDS]
    parser.add_argument(
        "--only", action="append", default=[], metavar="FAULT", choices=names, help=", ".join(names).replace("%", "%%")
    )
    parser.add_argument("--failover", type=int, metavar="N", help="only kill leaders, N times; see `failover`")
    parser.add_argument("--matrix", action="store_true", help="only the exact timing of waits; see `timing`")
    parser.add_argument("--kills", type=int, metavar="N", help="only count, and kill leaders, N times; see `counting`")
    parser.add_argument("--power", action="store_true", help="only loss of power; see `power`")
    parser.add_argument("--distance", action="store_true", help="only hosts at a distance; see `distance`")
    parser.add_argument("--stories", type=int, default=0, metavar="N", help="only the stories of N seeds, from --seed")
    parser.add_argument("--story", type=parse, action="append", default=[], metavar="TEXT", help="only this story")
    parser.add_argument("--histories", type=int, default=0, metavar="N", help="only the histories of N seeds")
    parser.add_argument(
        "--history", type=history.parse, action="append", default=[], metavar="TEXT", help="only this history"
    )
    parser.add_argument("--at-once", type=int, default=6, metavar="N", help="stories side by side (default: 6)")
    parser.add_argument("--no-shrink", action="store_true", help="report a failing story as it is")
    wanted = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("namespaces, mounts and file systems need root")
    isolate()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # leave every `with` on the way
    seconds = wanted.seconds or (LONG_SECONDS if wanted.long else SECONDS)
    plan_class = ShortPlan if seconds < LONG_SECONDS else Plan
    plan = plan_class(wanted.seed, wanted.nodes, seconds, wanted.long, wanted.only)
    kills = wanted.failover or wanted.kills
    length = f"{kills} leaders killed" if kills else "exact timing" if wanted.matrix else f"{seconds:g} s"
    chosen = [*wanted.story, *map(generate, range(wanted.seed, wanted.seed + wanted.stories))]
    histories = [*wanted.history, *map(history.generate, range(wanted.seed, wanted.seed + wanted.histories))]
    if chosen and histories:
        parser.error("choose either stories or histories")
    extent = f"{len(chosen)} stories" if chosen else f"{wanted.nodes} nodes, {length}"
    if histories:
        extent = f"{len(histories)} histories"
    print(f"chaos: seed {wanted.seed}, {extent}", flush=True)
    directory = Path(tempfile.mkdtemp(prefix="raftcluster-chaos-"))
    good = False
    try:
        if chosen:
            good = stories(directory, Events, chosen, wanted.at_once, shrinks=not wanted.no_shrink)
        elif histories:
            good = stories(directory, Player, histories, wanted.at_once, shrinks=not wanted.no_shrink)
        elif wanted.failover and wanted.distance:
            distant_failovers(directory, wanted.seed, wanted.failover)
            good = True
        elif wanted.failover:
            good = failover(directory, wanted.seed, wanted.nodes, wanted.failover)
        elif wanted.matrix:
            good = matrix(directory, wanted.seed, wanted.nodes)
        elif wanted.kills:
            good = counting(directory, wanted.seed, wanted.nodes, wanted.kills)
        elif wanted.distance:
            good = distance(directory, wanted.seed)
        elif wanted.power:
            good = power(directory, wanted.seed, seconds)
        else:
            good = campaign(directory, plan)
    finally:
        if good:
            shutil.rmtree(directory)
        else:
            print(f"chaos: logs, histories and data are kept in {directory}", flush=True)
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
