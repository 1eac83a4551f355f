"""Reads the log and tables of a stopped node, and converts them into the initial state of a new cluster.

Every log entry is applied, even one that this node does not know to be committed, because a majority that is now gone
may have acknowledged it. The tables of members, tokens and certificates, except for the audit trail, are then emptied
and refilled by the new cluster's genesis. All of this is written to the tables in a single atomic checkpoint, at a new
index and in a new term, with this node as the only voter. The log is then reset to continue from there.
"""

__lazy_modules__ = [
    "raftcluster.lifecycle.core_merging",
    "raftcluster.objects.merged_tables",
    "raftcluster.objects.queue",
    "raftcluster.objects.row_format",
]

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, closing
from queue import SimpleQueue

from raftcluster.codec import Value, pack, unpack
from raftcluster.consensus import recovery, voter_set
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.operations import NO_OP
from raftcluster.consensus.ports import Bounds
from raftcluster.consensus.recovery import Anchor
from raftcluster.errors import DataVersion, StorageFailed, StorageFull, StorageRefusal
from raftcluster.internal import limits
from raftcluster.internal.closing import Closing
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.merging import all_rows
from raftcluster.internal.timing.time_jumps import Rewindable, believed_ms
from raftcluster.leases.machine import EXPIRIES, LeaseMachine, skip_tokens
from raftcluster.lifecycle import machine_record
from raftcluster.lifecycle.core_merging import merged_objects
from raftcluster.lifecycle.examination import DirectoryReport, Part, examine
from raftcluster.lifecycle.machine_set import MachineSet, Migrator
from raftcluster.membership.state import audit_trail
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.tables import FACTS, FORMER_PRODUCT, ClusterView
from raftcluster.membership.teardown.division import Divisible, are_queues_elsewhere
from raftcluster.objects.merged_tables import end_cluster
from raftcluster.objects.queue import Queue, erase_items
from raftcluster.objects.row_format import TABLES
from raftcluster.storage.directory import DataDirectory, read_file
from raftcluster.storage.former_records import FORMER
from raftcluster.storage.log import LogStore, segment_files
from raftcluster.storage.overlay import Overlay
from raftcluster.storage.ports import Entry, Record, Snapshot
from raftcluster.storage.tables import LmdbTableStore


class StoppedNode(Closing):
    """The state of the stopped node in `directory`, which the caller must have locked.

    Use it as a context manager, and from one thread. Only `found_cluster` and `reset_log` write. A damaged log is used
    as far as it can be read. A caller that has already examined the directory passes its `examination`.

    Raises:
        StorageFailed: The tables are missing or damaged.
        DataVersion: The application lacks a state machine with which the directory was used, or a feature that its
            cluster has enabled (see `missing_features`).
    """

    def __init__(
        self,
        directory: DataDirectory,
        machines: MachineSet,
        founders: Iterable[str],
        features: Collection[str] | None = None,
        examination: DirectoryReport | None = None,
    ) -> None:
        self._directory = directory
        self._queues = [each for each in machines.versions if isinstance(each, Queue)]
        self._machines = machines
        self._perishables = machines.perishables
        self.examination = examination or examine(directory)
        if self.examination.has_lost_tables:
            raise self.examination.faults[Part.TABLES]
        log = self.examination.log
        kept_frames = 0 if log.damage else log.frames
        with ExitStack() as opened:
            self._store = opened.enter_context(closing(LmdbTableStore(directory.tables, log=lambda: kept_frames)))
            self._record = machine_record.check(directory, machines, lambda: log.image, self._store)
            self._load(machines, founders)
            if missing := machines.missing_features(self.view().enabled, features):
                raise DataVersion(
                    missing,
                    subject=str(directory.path),
                    remedy="use the version that ran here; an embedding program names its own with features=[...], "
                    'or as "features" in the dict that --app names',
                )
            opened.pop_all()

    def _load(self, machines: MachineSet, founders: Iterable[str]) -> None:
        image = self.examination.log.image
        self.anchor = self.examination.anchor
        found = recovery.recover(image, self.anchor)
        self.entries = found.entries
        self.term = max([image.term, *(entry[2] for entry in found.entries[-1:])])
        """The highest term that this node has seen."""
        self.commit = found.commit
        self.checkpoint = 0 if self.anchor is None else self.anchor.index
        """The log index up to which the tables on disk are current."""
        tail = [entry for entry in found.entries if entry[1] > max(self.checkpoint, 1)]
        self.applier = replay(machines, self._store, self.anchor, tail)
        # Cluster time of the last entry. Not affected by `set_time`.
        self._last_stamp = self.applier.stamp
        changes = [change for entry in tail if (change := voter_set.decode(entry[0])) is not None]
        self.voters = voter_set.fold(self.anchor.voters if self.anchor else founders, changes)

    def close(self) -> None:
        """Close the stores. Idempotent."""
        self._store.close(sweep=False)  # Mail may be waiting for the next node, which sweeps in the background.

    @property
    def last(self) -> tuple[int, int]:
        """(index, term) of the last entry; (0, 0) if there is none."""
        return (self.entries[-1][1], self.entries[-1][2]) if self.entries else (0, 0)

    @property
    def last_generation(self) -> int:
        """The highest certificate generation number that the cluster has used."""
        return int(unpack(self.applier.tables("cluster").get("facts", b"last") or b"\x00"))

    def view(self) -> ClusterView:
        return ClusterView.read(self.applier.tables("cluster"), self.applier.stamp)

    def rows(self, name: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of the table `name`, given as `MACHINE.TABLE`."""
        machine, _, table = name.partition(".")
        return all_rows(self.applier.tables(machine), table)

    def snapshot(self) -> Snapshot:
        """Return the tables with all entries applied, for a backup. The state must be that of a cluster."""
        anchor = self.anchor
        if anchor is None or anchor.index < self.last[0]:
            (_, _, previous_term), (command, index, term) = self.entries[-2:]
            anchor = Anchor(index, term, command, previous_term, tuple(sorted(self.voters)), self.applier.stamp)
        return self.applier.overlay.image(anchor.index).to_snapshot(anchor.encode())

    def doubts_clock(self, wall: int) -> bool:
        """Return True if the wall clock time `wall` is too far ahead of the stored cluster time to be trusted.

        `found_cluster` then continues from the stored time instead of jumping to `wall`.
        """
        return wall - self.applier.stamp > believed_ms(1, self._perishables, self.applier.tables)

    def set_time(self, now: int, extensions: Iterable[object]) -> None:
        """Make `found_cluster` start at the cluster time `now`, which the operator has confirmed.

        If that moves cluster time back, all leases are ended, and the `Rewindable` ones among `extensions` are rewound.
        """
        if now < self.applier.stamp:
            overlay = self.applier.overlay
            overlay.begin()
            leases = LeaseMachine()
            tables = overlay.view(leases.name, leases.tables)
            while tables.scan(EXPIRIES, limit=1):  # A lease that ends in the far future would block its name.
                leases.tick(tables, 2 * limits.TIME_MS)
            for each in extensions:
                if isinstance(each, Rewindable):
                    each.rewind(lambda machine: overlay.view(machine.name, machine.tables), now)
            overlay.commit()
        self.applier.stamp = now

    def mark_origins(self) -> None:
        """Make `found_cluster` record that the rows which a join merges stem from the present cluster."""
        view = self.view()
        if view.info is None:
            return
        running = self._machines.schemas(view.enabled)
        index, term = self.last
        overlay = self.applier.overlay
        overlay.begin()
        for definition in (each for each in merged_objects(self._machines) if each.name in running):
            tables = overlay.view(definition.name, TABLES)
            for table in definition.for_tables(tables).merged_tables():
                end_cluster(table, tables, self.applier.stamp, view.info.cluster_id, (term, index))
        overlay.commit()

    def keep_share(self, divisibles: Iterable[Divisible], node_id: str, *, has_waited: bool) -> None:
        """Make `found_cluster` keep only this node's share of the `divisibles` and of the queued items.

        For `has_waited`, see `node_record.WAITED_FOR`.
        """
        view = self.view()
        overlay = self.applier.overlay
        checkpoint = Overlay(self._store)
        overlay.begin()
        for each in divisibles:
            each.keep_share(
                self._directory.path,
                lambda machine: overlay.view(machine.name, machine.tables),
                None if has_waited else lambda machine: checkpoint.reader(machine.name, machine.tables),
                view,
                node_id,
            )
        for queue in self._queues if are_queues_elsewhere(self._directory.path, view, node_id) else ():
            erase_items(queue, overlay.view(queue.name, queue.tables), self.applier.stamp)
        overlay.commit()

    def found_cluster(self, genesis: Value, origin: Value, node_id: str, revision: int) -> None:
        """Persist the state as that of the new cluster that `genesis` creates, with `node_id` as its only voter.

        The tables are written in a single atomic checkpoint. `origin` is the command that records the former cluster in
        the audit trail, and `revision` is the revision to give the membership tables.

        Raises:
            StorageFull, StorageFailed: The state cannot be written. The tables are unchanged.
        """
        stamp = self.applier.stamp
        wall = int(time.time() * 1000)
        now = stamp if self.doubts_clock(wall) else max(stamp, wall)
        overlay = self.applier.overlay
        machine = ClusterMachine()
        overlay.begin()
        self.applier.forget_refusals_of_dismantling()
        tables = overlay.view(machine.name, machine.tables)
        audited = audit_trail.read_count(tables)
        kept = {key: row for key in (b"enabled", FORMER_PRODUCT) if (row := tables.get(FACTS, key)) is not None}
        for table in (each for each in machine.tables if each != audit_trail.AUDIT):
            while rows := tables.scan(table, limit=limits.SCAN_ROWS):
                for key, _ in rows:
                    tables.delete(table, key)
        machine.apply(genesis, tables, now)
        tables.put(FACTS, audit_trail.COUNT, pack(audited))
        for key, row in kept.items():
            tables.put(FACTS, key, row)
        machine.apply(origin, tables, now)
        tables.put(FACTS, b"revision", pack(revision))
        skip_tokens(overlay.view(LeaseMachine.name, LeaseMachine.tables), abs(wall - self._last_stamp))
        overlay.commit()
        index, term = max(self.last, (1, 0))  # The engine begins every log with this entry.
        self.anchor = Anchor(index + 1, self.term + 1, NO_OP, term, (node_id,), now)
        unit = overlay.freeze(self.anchor.index, self.anchor.encode())
        machine_record.write(self._directory, self._record)
        if not wait_for_write(self._store, lambda done: self._store.checkpoint(unit, done)):
            raise StorageFailed(
                f"the tables are beyond entry {self.anchor.index}", subject=node_id, remedy="use a backup"
            )

    def reset_log(self) -> None:
        """Reset the log to start at the tables' checkpoint, with no vote cast in the current term. Idempotent."""
        assert self.anchor is not None, "the tables hold a state"
        appends: list[Record] = [("append", command, index, term) for command, index, term in self.anchor.entries()]
        term = max(self.term, self.anchor.term)
        if self.examination.log.damage:
            self._set_log_aside()
        with closing(LogStore(self._directory.log)) as log:
            log.submit([("reset",), *appends, ("vote", term, None), ("commit", self.anchor.index)])
            log.block()

    def _set_log_aside(self) -> None:
        """Move the log segments to `former/`.

        Start with the newest, so that an interruption leaves a prefix of the log.
        """
        for file in reversed(segment_files(self._directory.log)):
            self._directory.write(f"{FORMER}/log/{file.name}", read_file(file))  # The log may be on a separate disk.
            self._directory.remove(f"{Part.LOG}/{file.name}")


def replay(
    machines: MachineSet, store: LmdbTableStore, anchor: Anchor | None, tail: Iterable[Entry], *, migrate: bool = True
) -> Applier:
    """Apply the entries after the checkpoint at `anchor` in memory, and return the applier that holds the result.

    A caller that reads only the core's tables can pass `migrate=False`, and then does not need the application's state
    machines.
    """
    applier = Applier(machines.running(), store, Bounds().ring, anchor.stamp if anchor else 0)
    migrator = Migrator(machines, applier, store) if migrate else None
    # Use a worker thread, because on the main thread Ctrl-C would become the result of a command.
    with ThreadPool(1, "raftcluster-replay") as apart:
        for entry in tail:
            apart.submit(applier.apply, entry).result()
            if migrator is not None:
                migrator.on_entry()
    return applier


def wait_for_write(store: LmdbTableStore, write: Callable[[Callable[[bool], None]], None]) -> bool:
    """Start a write by calling `write` with a completion callback, and return the result passed to that callback.

    Raises `StorageFull` or `StorageFailed` if the store reports a problem instead.
    """
    outcomes: SimpleQueue[bool | StorageRefusal] = SimpleQueue()

    def on_health(health: str, reason: str) -> None:
        if health == "full":
            outcomes.put(StorageFull(reason, remedy="free disk space"))
        else:
            outcomes.put(StorageFailed(reason, remedy="check the disk"))

    store.on_health = on_health
    if store.health == "failed":  # The store reports a failure only once.
        raise StorageFailed("the tables have already failed", remedy="check the disk")
    write(outcomes.put)
    outcome = outcomes.get()
    if isinstance(outcome, StorageRefusal):
        raise outcome
    return outcome
