"""One simulated node: a replica, its two stores, its clocks, and the loop that drives it."""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Final, Protocol

from raftcluster.consensus.ports import Ports
from raftcluster.consensus.replica import Replica
from raftcluster.errors import StorageFailed
from raftcluster.machine import StateMachine
from raftcluster.node import planned_stop
from raftcluster.node.planned_stop import PlannedStop
from raftcluster.storage.ports import Chunk, Entry
from tests.simulation.checker import Checker
from tests.simulation.disk import Disk
from tests.simulation.machines import Ledger
from tests.simulation.network import FETCH_FAILS, NEVER, Message, Network
from tests.simulation.profiles import Options
from tests.simulation.scheduler import Scheduler
from tests.support.builders import make_observer
from tests.support.memory_storage import MemoryDisk
from tests.support.object_requests import object_machines
from tests.support.program import all_machines

EPOCH_MS: Final = 1.7e12
"""True time 0 as wall clocks show it."""
WALL_OFFSET: Final = 0.5
"""A wall clock that no fault has set is at most this many seconds off true time."""

CRASH_CHANCE_AFTER_SEND: Final = {
    "request_vote": 0.1,
    "response_vote": 0.3,
    "next_node_idx": 0.01,
    "append_entries": 0.01,
}
"""By message type, the probability of a crash soon after sending it while writes are not yet durable."""


def machines(options: Options) -> list[StateMachine]:
    """Return the state machines of a simulated node."""
    return [Ledger(), *all_machines(), *(object_machines() if options.objects else ())]


class Reconciler(Protocol):
    """An observer of this process's starts and links."""

    def started(self) -> None: ...
    def link_up(self, peer: str) -> None: ...
    def link_down(self, peer: str) -> None: ...


class Process:
    """A simulated node. It is `up` from `start` to `crash`, and each start begins a new incarnation."""

    def __init__(
        self,
        name: str,
        founders: Sequence[str],
        scheduler: Scheduler,
        options: Options,
        checker: Checker,
        disabled: Collection[str],
    ) -> None:
        self.name, self.founders, self.scheduler, self.options, self.checker = (
            name,
            founders,
            scheduler,
            options,
            checker,
        )
        self.network: Network
        self.peers: dict[str, Process] = {}
        self._disabled = disabled
        self.image = MemoryDisk()
        self.mode = scheduler.random.choice(options.disks)
        self.rate = 1.0 + scheduler.random.uniform(-2e-4, 2e-4)
        self.wall_offset = scheduler.random.uniform(-WALL_OFFSET, WALL_OFFSET)
        self.replica: Replica | None = None
        self.disk: Disk | None = None
        self.incarnation = 0
        self.slow_until = 0.0
        self.paused_until = 0.0
        self.began = 0.0
        """The true time at which the current step began."""
        self._booted = 0.0
        self._offset = 0.0
        self._step_at = NEVER
        self._post_at = 0.0
        self._posts: deque[tuple[float, Callable[[], None]]] = deque()
        self._is_crash_scheduled = False
        self.retired = False
        """True once the node was replaced or refused. It then never starts again."""
        self._has_run = False
        self._wiped = False
        self.reconciler: Reconciler | None = None
        """The node's membership reconciler, in runs that have them."""
        self.make_planned_stop: Callable[[Replica], PlannedStop] | None = None
        """This is set in runs with planned stops."""
        self.planned_stop: PlannedStop | None = None

    # ---- lifecycle

    @property
    def up(self) -> bool:
        return self.replica is not None

    @property
    def awake_at(self) -> float:
        return max(self.scheduler.time, self.paused_until)

    def start(self) -> None:
        if self.up or self.retired:
            return
        scheduler = self.scheduler
        self.incarnation += 1
        self._booted = scheduler.time - scheduler.random.uniform(0, 1000)
        self._offset = scheduler.random.uniform(0, 1000)
        self._step_at = NEVER
        self._post_at = 0.0
        self._posts.clear()
        self._is_crash_scheduled = False
        disk = self.disk = Disk(
            scheduler,
            self.image,
            self.mode,
            lambda records: self.checker.on_log_submit(self, records),
            lambda: self.checker.on_checkpoint(self),
        )
        disk.healing = self.network.healing and self.options.disks_heal
        ports = Ports(
            send=self._send,
            post=partial(self._post, self.incarnation),
            fetch=partial(self._fetch, self.incarnation),
            now=scheduler.monotonic,
            boot=lambda: (scheduler.time - self._booted) * self.rate * 1000,
            wall=self.wall,
            random=Random(scheduler.random.getrandbits(64)),
            round_trip=partial(self.network.round_trip, self.name),
            flush=lambda: None,
            is_receiving=lambda: False,
            advanced_ms=lambda: 0,
            has_received=lambda peer, sent_until: True,
        )
        self.checker.on_start(self)
        scheduler.rate, scheduler.offset = self.rate, self._offset
        self.began = scheduler.time
        try:
            self.replica = Replica(
                self.name,
                self.founders,
                machines(self.options),
                disk.log,
                disk.tables,
                ports,
                timing=self.options.timing,
                bounds=self.options.bounds,
                observer=make_observer(on_applied=self._applied, on_role=self._role, on_health=self._health),
                disabled=self._disabled,
                has_run=self._has_run,
            )
            if not self._has_run:
                disk.log.block()
                self._has_run = True
        except Exception as error:  # noqa: BLE001 - whatever else it is must not happen
            self.replica = None
            if self._wiped and isinstance(error, StorageFailed):
                scheduler.counts["empty disks refused"] += 1
                scheduler.trace(self.name, f"is refused: {error.message}")
                self.disk, self.retired = None, True
            else:
                self.checker.violate("exception", f"{self.name} cannot start: {error!r}")
            return
        self.replica.clock.can_jump = lambda: self.checker.time.allow_jump(self.name, scheduler.time)
        if self._wiped:
            self.checker.violate("empty disk", f"{self.name} takes part again under its old id")
        if self.options.copy_seconds:  # Other runs keep the log for no member, so that they have many snapshots.
            self.replica.retention.set_members(self.founders)
        if self.reconciler is not None:
            self.reconciler.started()
        if self.make_planned_stop is not None:
            self.planned_stop = self.make_planned_stop(self.replica)
        engine = self.replica.engine
        scheduler.trace(
            self.name, f"starts: term {engine.term}, commit {engine.commit_index}, applied {engine.applied}"
        )
        disk.start_writes()
        self.checker.check_step(self)
        self.network.on_process_up(self.name)
        self.wake()

    def crash(self, back_after: float | None = None) -> None:
        """Stop, and lose what is not durable. With `back_after`, restart that many seconds later."""
        if self.disk is None or not self.up:
            return
        self.scheduler.counts["crashes"] += 1
        self.scheduler.trace(self.name, "crashes")
        self.replica = None
        self.disk.crash()
        self.disk = None
        self.checker.on_checkpoint(self)
        self.checker.on_crash(self)
        self.network.on_process_down(self.name)
        self.paused_until = 0.0
        if back_after is not None:
            self.scheduler.after(back_after, self.start)

    def resume(self) -> None:
        """End an indefinite pause, and run the callbacks that the storage threads have posted meanwhile."""
        self.paused_until = 0.0
        self.scheduler.after(0.0, partial(self._take_posts, self.incarnation))
        self.wake()

    def retire(self) -> None:
        """Stop permanently."""
        self.crash()
        self.retired = True

    def wipe(self, back_after: float) -> None:
        """Stop, lose both stores, and try to come back under the old id."""
        self.crash(back_after)
        self.checker.on_wipe(self)
        self.image = MemoryDisk()
        self._wiped = True

    def crash_soon(self) -> None:
        """Crash within 0.1 s, ahead of a slow disk's pending writes, and restart at once."""
        if self._is_crash_scheduled:
            return
        random, incarnation = self.scheduler.random, self.incarnation
        self._is_crash_scheduled = True

        def crash_now() -> None:
            if self.up and self.incarnation == incarnation:
                self.scheduler.counts["strikes"] += 1
                self.crash(random.uniform(0.02, 0.1))

        self.scheduler.after(random.choice((0.001, 0.02, 0.1)) * random.random() + 1e-4, crash_now)

    # ---- driving the replica

    def run(self, work: Callable[[], object]) -> None:
        """Run `work` in this process, and then the checker. Any exception stops the process."""
        if self.replica is None or self.disk is None:
            return
        scheduler = self.scheduler
        scheduler.rate, scheduler.offset = self.rate, self._offset
        self.began = scheduler.time
        try:
            work()
        except StorageFailed as error:
            if "failed" not in (self.disk.log.health, self.disk.tables.health):
                self.checker.violate("exception", f"{self.name} stops: {error!r}, and its disk is well")
            scheduler.counts["stopped by their disk"] += 1
            self.crash(scheduler.random.uniform(0.5, 3.0))
            return
        except Exception as error:  # noqa: BLE001 - whatever it is, it must not happen
            trace = error.__traceback__
            while trace is not None and trace.tb_next is not None:
                trace = trace.tb_next
            where = "" if trace is None else f" at {trace.tb_frame.f_code.co_name}:{trace.tb_lineno}"
            self.checker.violate("exception", f"{self.name} stops: {error!r}{where}")
            self.crash(1.0)
            return
        self.checker.check_step(self)
        self.disk.start_writes()

    @contextmanager
    def using_clock(self) -> Iterator[None]:
        """Let the block read this process's clock, without a trace in the run."""
        scheduler = self.scheduler
        before = (scheduler.time, scheduler.rate, scheduler.offset)
        scheduler.rate = self.rate
        scheduler.offset = self._offset
        yield
        scheduler.time, scheduler.rate, scheduler.offset = before

    def wake(self) -> None:
        """Schedule a step soon."""
        scheduler = self.scheduler
        self._step_within(
            scheduler.random.uniform(0.1, 1.0)
            if self.slow_until > scheduler.time
            else scheduler.random.uniform(0, 0.003)
        )

    def _step_within(self, seconds: float) -> None:
        when = self.scheduler.time + seconds
        if when < self._step_at:
            self._step_at = when
            self.scheduler.at(when, partial(self._step, self.incarnation, when))

    def _step(self, incarnation: int, when: float) -> None:
        if incarnation != self.incarnation or self._step_at != when or self.replica is None:
            return
        self._step_at = NEVER
        if self.paused_until > self.scheduler.time:
            self._step_within(self.paused_until - self.scheduler.time)
            return
        self.run(self.replica.step)
        if self.up:
            random = self.scheduler.random
            slow = self.slow_until > self.scheduler.time
            seconds = random.uniform(0.1, 1.0) if slow else random.uniform(0.02, 0.05)
            self._step_within(seconds * self.options.stretch)

    def _post(self, incarnation: int, work: Callable[[], None]) -> None:
        """Queue a callback from a storage thread. Callbacks run in order, some after a short delay."""
        if incarnation == self.incarnation:
            random, now = self.scheduler.random, self.scheduler.time
            self._post_at = max(self._post_at, now + (0.0 if random.random() < 0.5 else random.uniform(0, 0.03)))
            self._posts.append((self._post_at, work))
            self.scheduler.at(self._post_at, partial(self._take_posts, incarnation))

    def _take_posts(self, incarnation: int) -> None:
        if self.paused_until > self.scheduler.time:
            self.scheduler.at(self.paused_until, partial(self._take_posts, incarnation))
            return
        while incarnation == self.incarnation and self.up and self._posts and self._posts[0][0] <= self.scheduler.time:
            self.run(self._posts.popleft()[1])
            self.wake()

    # ---- network

    def link_up(self, peer: str) -> None:
        if self.replica is not None:
            if self.reconciler is not None:
                self.reconciler.link_up(peer)
            self.run(partial(self.replica.link_up, peer))
            self.wake()

    def link_down(self, peer: str) -> None:
        if self.replica is not None:
            if self.reconciler is not None:
                self.reconciler.link_down(peer)
            if self.planned_stop is not None:
                self.planned_stop.on_link_down(peer)
            self.run(partial(self.replica.link_down, peer))
            self.wake()

    def receive(self, peer: str, message: Message, note: object) -> None:
        if self.replica is not None:
            self.checker.on_receive(self, peer, message, note)
            if self.planned_stop is not None and message["type"] == planned_stop.MESSAGE:
                self.planned_stop.on_message(peer, message)
            else:
                self.run(partial(self.replica.deliver, peer, message))
                self.checker.after_receive(self, note)
            self.wake()

    def _send(self, peer: str, message: Message) -> bool:
        sent = self.network.send(self.name, peer, message, self.checker.on_send(self, peer, message))
        if self.options.strikes and sent and self.replica is not None and not self.network.healing:
            journal = self.replica.journal
            chance = CRASH_CHANCE_AFTER_SEND.get(message["type"])
            if chance is not None and journal.ticket > journal.done and self.scheduler.chance(chance):
                self.crash_soon()
        return sent

    def _fetch(self, incarnation: int, peer: str) -> None:
        """Fetch a snapshot over a separate connection, which may fail to open, break, or be slow."""
        scheduler, random = self.scheduler, self.scheduler.random

        def is_same_incarnation() -> bool:
            return self.up and self.incarnation == incarnation

        def finish(installed: bool) -> None:
            if is_same_incarnation() and self.replica is not None:
                scheduler.counts["snapshots"] += installed
                scheduler.trace(self.name, f"snapshot of {peer}: {'installed' if installed else 'not installed'}")
                self._post(incarnation, partial(self.replica.on_snapshot_done, installed))
                if installed and self.options.strikes and scheduler.chance(0.2):
                    self.crash_soon()

        def begin() -> None:
            other = self.peers[peer]
            if not is_same_incarnation():
                return
            if other.disk is None or not self.network.reachable(self.name, peer) or scheduler.chance(FETCH_FAILS):
                finish(False)
                return
            snapshot = other.disk.tables.snapshot()
            if snapshot is None:
                finish(False)
                return
            chunks: list[Chunk] = list(snapshot.chunks)
            broken = not self.network.healing and scheduler.chance(0.1)
            scheduler.counts["broken snapshots"] += broken

            def arrive() -> None:
                if is_same_incarnation() and self.disk is not None:
                    self.disk.tables.install(snapshot.index, snapshot.anchor, _stream(chunks, broken), finish)
                    self.disk.start_writes()
                    if self.options.strikes and scheduler.chance(0.2):
                        self.crash_soon()

            seconds = random.uniform(0.005, 0.05 if self.network.healing else 1.0)
            scheduler.after(seconds + self.options.copy_seconds, arrive)

        scheduler.after(random.uniform(0.005, 0.05 if self.network.healing else 0.5), begin)

    # ---- the replica's hooks

    def _applied(self, entry: Entry, touched: Collection[str]) -> None:
        if self.replica is not None:
            self.checker.on_apply(self, entry)

    def _role(self) -> None:
        if self.replica is not None:
            self.checker.on_role_change(self)

    def _health(self, health: str, detail: str) -> None:
        self.scheduler.trace(self.name, f"disk {health}: {detail}")
        if health == "failed":
            self.scheduler.after(0.0, partial(self._stop, self.incarnation))

    def _stop(self, incarnation: int) -> None:
        if self.incarnation == incarnation:
            self.crash(self.scheduler.random.uniform(0.1, 1.0))

    # ---- clocks

    def wall(self) -> float:
        """This host's wall clock in milliseconds."""
        return self.scheduler.time * 1000 * self.rate + EPOCH_MS + self.wall_offset * 1000


def _stream(chunks: Sequence[Chunk], broken: bool) -> Iterator[Chunk]:
    """Yield a snapshot's chunks. A broken stream fails after half of them."""
    if broken:
        yield from chunks[: len(chunks) // 2]
        raise ConnectionError("the stream broke")
    yield from chunks
