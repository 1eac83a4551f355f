"""A light cluster of replicas with rollback detectors, for faults that break Raft's assumptions.

Network and disks are those of the full simulation. The only state machine is the ledger, and nothing is checked here.
"""

import logging
from collections import deque
from dataclasses import replace
from functools import partial
from random import Random

from raftcluster.consensus import messages, pysyncobj_adapter
from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.operations import DONE, Operation
from raftcluster.consensus.ports import Bounds, Ports, Timing
from raftcluster.consensus.receipts import Evidence
from raftcluster.consensus.replica import Replica
from raftcluster.consensus.rollback_detector import RollbackDetector, RollbackDetectorPorts
from raftcluster.consensus.table_comparer import TableComparer
from raftcluster.errors import Excluded, FrameError
from tests.simulation.disk import Disk
from tests.simulation.machines import LINES, Ledger
from tests.simulation.network import NEVER, Network
from tests.simulation.profiles import Options
from tests.simulation.scheduler import Scheduler
from tests.support.builders import make_observer
from tests.support.memory_storage import MemoryDisk

TIMING = Timing(
    heartbeat=0.14, election_min=0.45, election_max=0.8, check_quorum=1.0, checkpoint=0.4, quiet_checkpoint=0.0
)


class LightNode:
    """One node: `image` and `evidence` are its disk. `name` is its host's, and also its `id` unless it is a copy."""

    slow_until = 0.0

    def __init__(self, name, cluster, original=None):
        self.name, self.cluster, self.scheduler = name, cluster, cluster.scheduler
        self.id, self._hosts = original or name, {}
        """Peer -> the host of its newest link."""
        self.image, self.evidence = MemoryDisk(), Evidence().to_value()
        self.up, self.incarnation = False, 0

    @property
    def awake_at(self):
        return self.scheduler.time

    def start(self):
        if self.up or self.id in self.evidence["excluded"]:
            return
        scheduler, cluster = self.scheduler, self.cluster
        scheduler.trace(self.name, "starts")
        self.up, self._step_at, self._posts = True, NEVER, deque()
        self.incarnation += 1
        self.disk = Disk(scheduler, self.image, "fast", lambda records: None, lambda: None)
        self.disk.healing = True
        ports = Ports(
            send=lambda peer, message: cluster.network.send(self.name, self._hosts.get(peer, peer), message, None),
            post=self._post,
            fetch=lambda peer: self.later(0.02, partial(self._fetch, peer)),
            now=scheduler.monotonic,
            boot=lambda: scheduler.time * 1000,
            wall=lambda: scheduler.time * 1000,
            random=Random(scheduler.random.getrandbits(64)),
            flush=lambda: None,
            is_receiving=lambda: False,
            advanced_ms=lambda: 0,
            round_trip=lambda peer: 0.0,
            has_received=lambda peer, sent_until: True,
        )
        stores = self.disk.log, self.disk.tables
        self.replica = Replica(
            self.id,
            cluster.voters,
            [Ledger()],
            *stores,
            ports,
            observer=make_observer(),
            timing=TIMING,
            bounds=cluster.bounds,
        )
        reports = RollbackDetectorPorts(
            self._save,
            self._stop,
            lambda member, reason: scheduler.trace(self.name, f"excludes {member}: {reason}"),
            lambda peer: scheduler.trace(self.name, f"stays apart from {peer}"),
        )
        self.rollback_detector = RollbackDetector(
            self.replica, Evidence.from_value(self.evidence), reports, cluster.disabled
        )
        self.dispatcher = Dispatcher(self.replica, self.rollback_detector)
        cluster.network.on_process_up(self.name)
        self._step_within(0.0)
        if cluster.round_seconds is not None:
            self.start_table_comparer()

    def start_table_comparer(self):
        cluster = self.cluster
        self.replica.timing = replace(self.replica.timing, compare=cluster.round_seconds)
        self.table_comparer = TableComparer(self.replica, self.dispatcher, cluster.on_disagreement, cluster.disabled)

    def crash(self):
        if self.up:
            self.scheduler.trace(self.name, "stops")
            self.scheduler.counts["crashes"] += 1
            self.up = False
            self.disk.crash()
            self.cluster.network.on_process_down(self.name)

    def ledger(self):
        """Return the applied numbers in order. This also works on a stopped node."""
        return [int.from_bytes(value) for _, value in self.replica.applier.tables("ledger").scan(LINES)]

    def later(self, seconds, work):
        """Schedule `work`, which is skipped if this process has ended by then."""
        incarnation = self.incarnation
        self.scheduler.after(seconds, lambda: self.up and self.incarnation == incarnation and work())

    def run(self, work):
        if self.up:
            work()
            self._step_within(0.002)

    def link_up(self, host):
        peer = self.cluster.nodes[host].id
        self._hosts[peer] = host
        self.run(lambda: self.dispatcher.link_up(peer, messages.ADDED))

    def link_down(self, host):
        self.run(lambda: self.dispatcher.link_down(self.cluster.nodes[host].id))

    def receive(self, peer, message, note):
        try:
            self.run(lambda: self.dispatcher.deliver(self.cluster.nodes[peer].id, message))
        except FrameError as error:
            self.scheduler.trace(self.name, f"drops {peer}: {error}")
            self.cluster.network.drop(self.name, peer)

    def _post(self, work):
        self.run(lambda: self._posts.append(work))

    def _step_within(self, seconds):
        if (when := self.scheduler.time + seconds) < self._step_at:
            self._step_at = when
            self.later(seconds, lambda: self._step_at == when and self._step())

    def _step(self):
        self._step_at = NEVER
        while self._posts:
            self._posts.popleft()()
        try:
            self.dispatcher.step()
        except Excluded:
            self.crash()
            return
        self.disk.start_writes()
        self._step_within(0.15)

    def _save(self, evidence, on_saved):
        def save():
            self.evidence = evidence
            self._post(partial(on_saved, True))

        self.later(self.scheduler.random.uniform(0.001, 0.1), save)

    def _stop(self, reason):
        raise Excluded(reason)

    def _fetch(self, peer):
        def finish(installed):
            self.scheduler.counts["snapshots"] += installed
            self._post(partial(self.replica.on_snapshot_done, installed))

        other = self.cluster.nodes[self._hosts.get(peer, peer)]
        if other.up and (snapshot := other.disk.tables.snapshot()):
            self.disk.tables.install(snapshot.index, snapshot.anchor, list(snapshot.chunks), finish)
            self.disk.start_writes()
        else:
            finish(False)


class LightCluster:
    """A cluster whose nodes are not started yet. Only one can run at a time, because the engine's clock is global."""

    def __init__(self, scheduler: Scheduler, size, keep_entries, disabled, kind=LightNode):
        logging.getLogger("raftcluster").setLevel(logging.CRITICAL + 1)
        pysyncobj_adapter.use_clock(scheduler.monotonic)
        self.scheduler, self.disabled, self.bounds = scheduler, disabled, Bounds(keep_entries=keep_entries)
        self.nodes = {f"n{number}": kind(f"n{number}", self) for number in range(1, size + 1)}
        self.voters = list(self.nodes)
        self.network = Network(scheduler, Options(voters=size), self.nodes)
        self.acknowledged = []
        self.round_seconds = None
        """The interval at which the nodes compare their tables, or None while they do not."""
        self.reports = []
        """The disagreements that the table comparers have reported."""
        self._number = 0

    def compare_tables(self, round_seconds):
        """Give each node a table comparer from now on, also after a restart."""
        self.round_seconds = round_seconds
        for node in self.running:
            node.start_table_comparer()

    def on_disagreement(self, found):
        self.scheduler.trace("", f"{found.span.table} differs between {found.groups}")
        self.reports.append(found)

    @property
    def running(self):
        return [node for node in self.nodes.values() if node.up]

    def wait(self, seconds, until=lambda: False):
        """Run until `until` is true, or for `seconds`. Return False on a timeout."""
        end = self.scheduler.time + seconds
        while not until() and self.scheduler.time < end:
            self.scheduler.run(min(end, self.scheduler.time + 0.02), bool)
        return until()

    def write(self, seconds, among=None):
        """Have a running node add a new number to the ledger. True if that is acknowledged in time."""
        running = [node for node in self.running if among is None or node in among]
        if not running:
            return False
        self._number = number = self._number + 1
        node = self.scheduler.random.choice(running)

        def on_answer(results, error):
            if results and results[0][0] == DONE:
                self.scheduler.trace(node.name, f"acknowledges {number}")
                self.scheduler.counts["acknowledged"] += 1
                self.acknowledged.append(number)

        operation = Operation("ledger", number.to_bytes(16), node.replica.engine.applied, [["add", number]])
        node.run(lambda: node.replica.submit(operation, on_answer))
        return self.wait(seconds, lambda: number in self.acknowledged)
