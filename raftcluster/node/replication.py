"""A node's side of consensus: its links to the other members, its replica, and the thread that drives both."""

import time
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, closing
from functools import partial
from random import Random
from typing import Any

from raftcluster.consensus import messages, snapshots
from raftcluster.consensus.copy_progress import CopyProgress
from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.ports import Bounds, Observer, Ports, Timing
from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.consensus.snapshot_fetcher import SnapshotFetcher
from raftcluster.extension import Histogram
from raftcluster.internal import limits
from raftcluster.lifecycle import machine_record
from raftcluster.lifecycle.machine_set import MachineSet, Migrator, checkpoint_features
from raftcluster.lifecycle.seed_exchange import SeedKeeper
from raftcluster.membership.joining.node_record import REJOINED, has_mail, mail_field
from raftcluster.membership.state.tables import ClusterTables
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.recovery_statement import public_statement
from raftcluster.migration import is_migration
from raftcluster.node import known_addresses, time_jump
from raftcluster.node.arbiter import arbiter_hello
from raftcluster.node.storage import NodeStorage
from raftcluster.node.surroundings import Surroundings
from raftcluster.status import CopyRow
from raftcluster.storage.directory import has_run
from raftcluster.storage.ports import Entry
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.stream import TlsStream


class Replication:
    """Wires the storage, the links and the state machines to a replica. Nothing is sent or applied before `start`."""

    def __init__(
        self,
        storage: NodeStorage,
        metadata: Mapping[str, Any],
        machines: MachineSet,
        introduction: Mapping[str, Any],
        surroundings: Surroundings,
        undo: ExitStack,
        *,
        timing: Timing | None,
        bounds: Bounds | None,
        on_health: Callable[[str, str], None],
    ) -> None:
        """Build the components, and register their cleanup with `undo`.

        `metadata` is the content of node.json. `introduction` holds the application's own fields of the hello, such as
        its product. `on_health` is called on the tick thread when the storage fails or recovers.

        Raises `DataVersion` if `machines` lacks a state machine that previously ran in this directory, because its
        acknowledged commands would be lost, or if the node has other members and a higher schema lacks its migration.
        """
        directory = storage.directory
        self._storage = storage
        self.machines = machines
        self._on_entry = surroundings.on_entry
        self._has_rejoined = bool(metadata.get(REJOINED))
        self._record = machine_record.check(directory, machines, storage.log.load, storage.tables)
        self.machines_hello = machines.hello(checkpoint_features(storage.tables))
        """The fields of the hello that name the state machines. A migration changes them."""

        self.hello = {
            "name": metadata["name"],
            "messages": list(messages.ADDED),
            **introduction,
            **self.machines_hello,
            **public_statement(directory.path, metadata),
            **arbiter_hello(metadata),
            **mail_field(has_mail(metadata)),
        }
        """The fields that this node sends to each peer when a link is established."""
        self.keystore = Keystore(directory, metadata["cluster_id"], metadata["node_id"])
        self.mesh = undo.enter_context(closing(self._make_mesh(metadata, surroundings)))

        self.runtime = Runtime(self.mesh, metadata["node_id"], metadata["name"])
        """Runs the tick thread, which drives the replica."""
        self.seed = SeedKeeper(directory, metadata, self.keystore, self.mesh)
        self.runtime.on_hello = self.seed.on_hello
        self._fetcher = SnapshotFetcher(
            self.mesh.open_stream, directory.path / snapshots.SPOOL, storage.tables, self.runtime.post
        )
        self._sending: list[CopyProgress] = []
        # The log's first index as of the last checkpoint. Unlike the journal, it may be read from any thread.
        self._first_index = 0
        self.replica = Replica(
            metadata["node_id"],
            [metadata["founder"]],
            machines.running(),
            storage.log,
            storage.tables,
            self._make_ports(surroundings),
            timing=timing,
            bounds=bounds,
            observer=Observer(
                on_applied=self._on_applied,
                on_role=self.runtime.notify_role,
                on_health=on_health,
                on_checkpoint=self._on_checkpoint,
            ),
            has_run=has_run(directory),
        )
        self.migrator = Migrator(machines, self.replica.applier, storage.tables)
        # The revision of the cluster's tables whose members were last passed to the replica.
        self._members_revision = -1
        self._await_snapshot_after_rejoin()
        self._follow_members()
        if (self.replica.journal.voters() | self.runtime.observers) - {self.replica.me}:
            machine_record.refuse_unmigrated(directory, machines, storage.tables, self._record)
        time_jump.supervise_clock(self.replica, machines.perishables)
        self._on_checkpoint()

    def start(self, dispatcher: Dispatcher) -> None:
        """Start the tick thread. The caller must have started the mesh, and stops the thread with `runtime.stop`."""
        machine_record.write(self._storage.directory, self._record)  # This must precede the first entry.
        # Tables that contain this node's own admission contain everything that the cluster had stored before it.
        has_data = self.replica.me in ClusterTables(self.replica.applier.tables("cluster")).members()
        self.runtime.start(self.replica, dispatcher, has_data=has_data)

    def serve_snapshot(self, stream: TlsStream) -> None:
        """Send the tables to a member. Runs on the stream's own thread."""

        def note(index: int | None) -> None:
            self.runtime.post(partial(self.replica.retention.on_snapshot, stream.peer, index))

        progress = CopyProgress(self.mesh.label(stream.peer))
        self._sending.append(progress)
        try:
            tables = self._storage.tables
            snapshots.serve(tables, stream, progress, on_begin=note, first_index=lambda: self._first_index)
        except Exception:
            note(None)
            raise
        finally:
            self._sending.remove(progress)

    def copies(self) -> list[CopyRow]:
        """Describe the snapshot transfers that this node is sending or receiving. Thread-safe."""
        copies = filter(None, [self._fetcher.progress, *self._sending])
        return [row for each in copies if (row := each.row()) is not None]

    def histograms(self) -> list[Histogram]:
        """Return the latency histograms of consensus. Thread-safe."""
        return [
            Histogram(
                "command_duration_seconds",
                "Time from the submission of a command at the node to its result or error.",
                *self.runtime.command_durations.snapshot(),
            ),
            Histogram(
                "log_fsync_duration_seconds",
                "Time to write and sync one batch of records to the Raft log.",
                *self._storage.log.sync_durations.snapshot(),
            ),
            Histogram(
                "apply_duration_seconds",
                "Time to apply one log entry, which may hold many commands.",
                *self.replica.apply_durations.snapshot(),
            ),
        ]

    def alarms(self) -> dict[str, str]:
        """Return the `copy-outrun` alarm if any members cannot catch up. Runs on the tick thread."""
        names = ", ".join(sorted(map(self.mesh.label, self.replica.retention.outrun_members())))
        if not names:
            return {}
        text = (
            f"changes arrive too fast for {names} to catch up: more than "
            f"{self.replica.bounds.hold_bytes // limits.MIB} MiB arrived during the copy of the tables, "
            "so the copy is restarting (give that host a faster network or disk, or wait for a quieter hour)"
        )
        return {"copy-outrun": text}

    def _make_mesh(self, metadata: Mapping[str, Any], surroundings: Surroundings) -> Mesh:
        trust = self.keystore.trust()
        identity = self.keystore.identity(trust.presented)
        roots = self.keystore.roots(trust.trusted)
        host, port = metadata["listen"]
        advertised_host, _ = metadata["advertise"]
        return Mesh(
            identity,
            roots,
            (host, port),
            self.hello,
            advertised_host=advertised_host,
            known_addresses=known_addresses.stored(metadata),
            can_reach=surroundings.can_reach,
        )

    def _make_ports(self, surroundings: Surroundings) -> Ports:
        return Ports(
            send=self.mesh.send,
            post=self.runtime.post,
            fetch=self._fetch_snapshot,
            now=time.monotonic,
            boot=lambda: time.clock_gettime_ns(time.CLOCK_BOOTTIME) / 1e6,
            wall=lambda: time.time_ns() / 1e6,
            random=Random(),
            flush=self.mesh.flush,
            is_receiving=self.mesh.is_receiving,
            advanced_ms=surroundings.advanced_ms,
            round_trip=self.mesh.line_round_trip,
            has_received=self.mesh.has_received,
        )

    def _await_snapshot_after_rejoin(self) -> None:
        """Make a rejoined member refuse log entries until it has a snapshot that includes its own admission.

        An earlier entry may hold the command that made this node diverge before, and could have the same effect again.
        """
        if self._has_rejoined:
            members = ClusterTables(self.replica.applier.tables("cluster")).members()
            self.replica.guard.is_awaiting_snapshot = self.replica.me not in members

    def _follow_members(self) -> None:
        """Update the replica's members and observers if the cluster's tables have changed."""
        tables = ClusterTables(self.replica.applier.tables("cluster"))
        revision = tables.read_number("revision")
        if revision != self._members_revision:
            self._members_revision = revision
            members = tables.live_members()
            # A removed member must learn of its removal now. A firewall may keep it from asking afterward.
            self.replica.engine.send_final_appends(self.replica.guard.linked - {each.node_id for each in members})
            self.replica.retention.set_members(each.node_id for each in members)
            self.runtime.observers = frozenset(each.node_id for each in members if each.role == "observer")
            self.replica.engine.set_observers(self.runtime.observers)

    # ---- Callbacks from the replica, on the tick thread

    def _on_applied(self, entry: Entry, machines: Collection[str]) -> None:
        """Handle an applied entry: carry out any migration that is due, and then notify the listeners.

        This runs before the next entry is applied. An error stops the node.
        """
        _, index, _ = entry
        if index == self.replica.journal.base_index:  # The tables were replaced by a snapshot.
            self.migrator.on_tables()
            self._await_snapshot_after_rejoin()
            machines = self.replica.applier.machines
        else:
            self._on_entry(index)
            if "cluster" in machines:
                self.migrator.on_entry()
                # Members, keys and features are read from the tables on disk, both at startup, before the log is
                # replayed, and by a member that awaits a snapshot with its admission. A migration also ends with a
                # checkpoint.
                self.replica.request_checkpoint(index)
        if "cluster" in machines:
            self._follow_members()
        self.runtime.notify_applied(entry, machines)

    def _on_checkpoint(self) -> None:
        """Handle a new checkpoint: record the log's first index, and advance any migration.

        Once a checkpoint holds the results of a migration, this node accepts peers that know only the new schema.
        `lifecycle.machine_set` explains the steps of a migration.
        """
        self._first_index = self.replica.journal.first_index
        enabled = checkpoint_features(self._storage.tables)
        if any(map(is_migration, enabled)):
            self.replica.cut_beginning()
            self.machines_hello = self.machines.hello(enabled)
            self.mesh.describe(self.machines_hello)

    def _fetch_snapshot(self, peer: str) -> None:
        """Start fetching a snapshot of the peer's tables on a separate thread."""
        self._fetcher.begin(peer, self.mesh.label(peer), self._on_fetch_done)

    def _on_fetch_done(self, is_installed: bool) -> None:
        self.replica.guard.no_room_until = self._fetcher.no_room_until
        self.replica.on_snapshot_done(is_installed)
