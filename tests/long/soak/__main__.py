"""Checks that the resource usage of three real nodes stays flat under hours of moderate load. Needs no root.

    python -m tests.long.soak [--hours 2] [--checks 50] [--json FILE]
    python -m tests.long.soak --virtual 24 [--seed N]    the same in the simulation, in minutes; see `virtual`

The greylist's lives are short, so that records expire as fast as they come. Every so often the certificates are
replaced, and a node stands still until only a snapshot can help it; each node has its turn, the leader too. The run
samples private memory, descriptors, threads, LMDB's maps and files, the log's length and the number of records. It
compares the last quarter with the second, within the bounds of `growth.BOUNDS`. The exit code is 1 if something has
grown, if a new triplet passed, if the load was not steady, or if snapshots and rotations did not take place.

A node keeps the results of its last checks in a ring, together with their log entries. That takes the most memory when
no two checks share an entry. So the run first fills the ring in this way, and then spaces its checks evenly. Other
bounded buffers, such as the SMTP transactions that a node remembers, fill during the first quarter.

A run with fewer checks than the default could not fill these buffers in time, so its nodes get smaller ones (see
`NodeLimits`). The bounds on growth stay the same, and so a leak must be larger to show. A rate far above 100 checks a
second is no substitute for time, because records then come faster than the greylist expires them.
"""

import argparse
import json
import secrets
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.mail.greylist.stages import verdicts
from tests.long.soak import growth
from tests.long.soak.load import Load, ask_one_by_one, greylist_settings
from tests.long.soak.virtual import virtual
from tests.support.helpers import eventually
from tests.support.served import Served, ServedCluster, program, retried

NODES = 3
HOURS = 2.0
CHECKS_PER_SECOND = 50.0
ROTATIONS = 12
"""In the whole run: every 10 minutes of two hours."""
PAUSES = 24
CONNECTIONS = 3
"""To each node, under load."""
SAMPLES = 720
REPORT_SAMPLES = 30
PAUSE_SECONDS = 120.0
"""Within which the others have cut their logs behind a node that stands still."""
UNDER_WAY = 50
"""Entries that a node may still have got between its last word and its stop."""
PAUSE_ATTEMPTS = 3
"""A paused node may find more than `UNDER_WAY` entries in its sockets, and then needs no snapshot."""
SETTLE_SECONDS = 120.0
SNAPSHOT_SENT = " rows as of entry "


class NodeLimits(NamedTuple):
    """The limits of a node that decide how long a run has to be."""

    ring_results: int
    smtp_transactions: int
    checkpoint_seconds: float
    """A pause lasts until the other nodes cut their logs, which they do after a checkpoint."""

    @classmethod
    def for_run(cls, seconds: float, per_second: float) -> NodeLimits:
        """Return the product's limits, reduced in proportion if the run is smaller than the default one."""
        share_of_time = seconds / (HOURS * 3600)
        share_of_checks = min(1.0, share_of_time * per_second / CHECKS_PER_SECOND)
        return cls(
            round(limits.RING_RESULTS * share_of_checks),
            round(verdicts.INSTANCES_KEPT * share_of_checks),
            limits.QUIET_CHECKPOINT_SECONDS * min(1.0, share_of_time),
        )


class Forgetful(Served):
    """A node that keeps no log for absent members, so that a short pause of one leads to a snapshot."""

    def __init__(self, node_limits: NodeLimits, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._limits = node_limits

    def command(self) -> list[str]:
        *python, code = program(
            LOG_ABSENT_SECONDS=0,
            RING_RESULTS=self._limits.ring_results,
            QUIET_CHECKPOINT_SECONDS=self._limits.checkpoint_seconds,
        )
        # Modules copy the limits when they are imported, so this import comes after the prelude has set them.
        prelude, _, start = code.rpartition("; ")
        cache = f"import {verdicts.__name__} as verdicts; verdicts.INSTANCES_KEPT = {self._limits.smtp_transactions}"
        return [*python, f"{prelude}; {cache}; {start}", *super().command()[4:]]


class Soak:
    """One run."""

    def __init__(self, cluster: ServedCluster, seconds: float, per_second: float) -> None:
        self._cluster, self._seconds = cluster, seconds
        each = per_second / (NODES * CONNECTIONS)
        self._began = time.monotonic()
        self.loads = [
            Load(node, number, each, first_at=self._began + turn / per_second)
            for turn, (number, node) in enumerate(product(range(CONNECTIONS), cluster.nodes))
        ]
        self.samples: defaultdict[str, list[growth.Sample]] = defaultdict(list)
        self.events: Counter[str] = Counter()
        self._clock = threading.Event()

    def run(self) -> None:
        """Take samples and cause events on this thread, while the loads run on their own."""
        for load in self.loads:
            load.start()
        every = self._seconds / SAMPLES
        rotations, pauses = self._seconds / ROTATIONS, self._seconds / PAUSES
        for number in range(1, SAMPLES + 1):
            self._clock.wait(max(0.0, self._began + number * every - time.monotonic()))
            self._sample()
            if number % REPORT_SAMPLES == 0:
                self._report()
            if number * every // pauses > (number - 1) * every // pauses:
                self._cause_snapshot(self._cluster.nodes[self.events["pauses"] % NODES])
            elif (number - 1) * every // rotations > (number - 2) * every // rotations:  # one sample later
                self._rotate()
        for load in self.loads:
            load.end()
        for load in self.loads:
            load.join()
        eventually(self._cluster.settled, SETTLE_SECONDS, "all nodes agree in the end")

    def _sample(self) -> None:
        asked = sum(load.asked for load in self.loads)
        for node in self._cluster.nodes:
            assert node.child.alive()
            row = {**growth.measured(node.pid, node.directory), "asked": asked}
            row["ring entries"] = growth.ring_entries(node.directory / "tables")
            try:
                status, stats = node.client.status(), node.client.greylist.stats()
                row |= {"log entries": status["log_entries"], "records": stats["records"]}
            except RaftclusterError as error:
                self.events[f"no status: {error.code}"] += 1
            self.samples[node.name].append({"at": time.monotonic() - self._began, **row})

    def _report(self) -> None:
        asked: Counter[str] = sum((load.counts for load in self.loads), Counter())
        for name, rows in self.samples.items():
            row = rows[-1]
            text = ", ".join(f"{q} {row[q] / (1024 if row[q] > 1e6 else 1):,.0f}" for q in growth.BOUNDS if q in row)
            print(f"{row['at']:6.0f} s {name}: {text} (above a million: KiB), ring entries {row['ring entries']:,}")
        print(f"       {dict(asked)} {dict(self.events)}", flush=True)

    def _cause_snapshot(self, node: Served) -> None:
        """Pause a node until it gets a snapshot.

        A snapshot also drops the old versions of rows from a node's runs. Two quarters are therefore comparable only if
        the node gets its snapshots at the same intervals in both.
        """
        sent = self.snapshots()
        for _ in range(PAUSE_ATTEMPTS):
            self._stand_still(node)
            if self.snapshots() > sent:
                break
        self.events["pauses"] += 1
        self.events["snapshots"] = self.snapshots()

    def _stand_still(self, node: Served) -> None:
        """Pause a node until the others have dropped the entries that it lacks, and let it catch up."""
        others = [other for other in self._cluster.nodes if other is not node]
        applied = self._applied(node)

        def forgotten() -> bool:
            try:
                states = [other.client.status() for other in others]
            except RaftclusterError:
                return False
            return all(state["last_index"] - state["log_entries"] > applied + UNDER_WAY for state in states)

        node.pause()
        try:
            eventually(forgotten, PAUSE_SECONDS, f"the logs are cut behind {node.name}")
        finally:
            node.resume()
        reached = self._applied(others[0])
        eventually(lambda: self._applied(node) >= reached, SETTLE_SECONDS, f"{node.name} has caught up")

    def snapshots(self) -> int:
        """Return the number of snapshots that the nodes report having sent."""
        return sum(node.log().count(SNAPSHOT_SENT) for node in self._cluster.nodes)

    def _applied(self, node: Served) -> int:
        try:
            return int(node.client.status()["applied_index"])
        except RaftclusterError:
            return 0

    def _rotate(self) -> None:
        node = self._cluster.nodes[self.events["rotations"] % NODES]
        number = retried(node.client.certs.rotate, "a rotation")

        def active() -> bool:
            try:
                shown = [each.client.certs.show() for each in self._cluster.nodes]
            except RaftclusterError:
                return False
            return all(each.generation == number and each.pending is None for each in shown)

        eventually(active, SETTLE_SECONDS, f"generation {number} is in force")
        self.events["rotations"] += 1


def problems(soak: Soak, found: list[growth.Change]) -> list[str]:
    """Report why the run has failed or is inconclusive."""
    asked: Counter[str] = sum((load.counts for load in soak.loads), Counter())
    texts = [f"{change.quantity} of {change.node} grew" for change in found if not change.good]
    texts += growth.unsteadiness(next(iter(soak.samples.values())))
    texts += [text for load in soak.loads for text in load.wrong[:20]]
    texts += [
        f"no {name}" for name in ("strangers deferred", "retries passed", "configuration changes") if not asked[name]
    ]
    if soak.events["rotations"] < ROTATIONS - 1:
        texts.append(f"only {soak.events['rotations']} rotations")
    if soak.snapshots() < PAUSES:
        texts.append(f"only {soak.snapshots()} snapshots")
    return texts


def warm(cluster: ServedCluster, ring_results: int) -> None:
    """Fill the ring of recent results, which is large but bounded, before the measurement begins."""
    began = time.monotonic()
    each = ring_results // NODES + 1
    for node in cluster.nodes:
        ask_one_by_one(node, each)
    print(f"soak: {each * NODES} checks in {time.monotonic() - began:.0f} s to begin with", flush=True)


def soak(directory: Path, seconds: float, per_second: float, file: Path | None) -> bool:
    """Run one soak test, print its report, and return True if it has passed."""
    node_limits = NodeLimits.for_run(seconds, per_second)
    with ServedCluster(directory, NODES, partial(Forgetful, node_limits)) as cluster:
        while len(cluster.nodes) < NODES:
            cluster.grow()
        retried(lambda: cluster.nodes[0].client.greylist.configure(greylist_settings(seconds)), "the settings")
        eventually(cluster.settled, SETTLE_SECONDS, "the cluster is complete")
        print(f"soak: {NODES} nodes run, pids {[node.pid for node in cluster.nodes]}, in {directory}", flush=True)
        warm(cluster, node_limits.ring_results)
        running = Soak(cluster, seconds, per_second)
        try:
            running.run()
        finally:  # The directory is kept after a failure, so even a run that breaks off leaves its samples.
            (directory / "samples.json").write_text(json.dumps(running.samples))
        found = growth.changes(running.samples)
        wrong = problems(running, found)
    asked: Counter[str] = sum((load.counts for load in running.loads), Counter())
    print("\n".join(growth.table(found)))
    print(f"asked: {dict(asked)}\nevents: {dict(running.events)}")
    for text in wrong:
        print(f"PROBLEM: {text}")
    print(f"soak: {seconds:g} s, {len(wrong)} problems", flush=True)
    if file is not None:
        kept: dict[str, Any] = {
            "seconds": seconds,
            "checks_per_second": per_second,
            "bounds": {name: bound._asdict() for name, bound in growth.BOUNDS.items()},
            "changes": [change._asdict() for change in found],
            "samples": running.samples,
            "asked": asked,
            "events": running.events,
            "problems": wrong,
        }
        file.write_text(json.dumps(kept, indent=1))
    return not wrong


def main() -> int:
    """Run the soak test, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.long.soak", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--hours", type=float, default=HOURS, help="how long (2)")
    parser.add_argument("--checks", type=float, default=CHECKS_PER_SECOND, help="a second, in all (50)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all samples and the verdict to it")
    parser.add_argument("--virtual", type=float, metavar="HOURS", help="of virtual time, in the simulation")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000), help="of the simulation (any)")
    wanted = parser.parse_args()
    if wanted.virtual is not None:
        return 0 if virtual(wanted.virtual, wanted.seed) else 1
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # leave every `with` on the way
    directory = Path(tempfile.mkdtemp(prefix="raftcluster-soak-"))
    good = False
    try:
        good = soak(directory, wanted.hours * 3600, wanted.checks, wanted.json)
    finally:
        if good:
            shutil.rmtree(directory)
        else:
            print(f"soak: samples, logs and data are kept in {directory}", flush=True)
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
