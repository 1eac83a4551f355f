"""The auditor: a thread that records events about the cluster as this node sees it.

It is woken by commands of the audited state machines, leadership changes and `post`, and otherwise runs every
`INTERVAL_SECONDS`. It compares the members and certificates with the state that it last saw, has `ChangeFeed` record
the new changes of each state machine, and tracks the leader.

The state is saved only after its events are recorded, so a crash in between duplicates an event rather than losing it.
"""

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from raftcluster.errors import RaftclusterError, Removed, Unavailable
from raftcluster.events.audit import AuditTrail
from raftcluster.events.recorder import Recorder
from raftcluster.hosts.installation import artefact
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.host import Host
from raftcluster.internal.limits import REFUSAL_LOG_SECONDS
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.membership.reconciliation.reconciler import GENESIS
from raftcluster.membership.reporting.change_events import ObservedCluster, changes
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.node.change_feed import ChangeFeed, keep_progress, read_progress
from raftcluster.storage.directory import DataDirectory, read_file
from raftcluster.transport.ports import Address

log = get_queued_logger("raftcluster.events")

FILE: Final = "audit.json"
"""The file in the data directory that holds the cluster state that the auditor last saw."""
INTERVAL_SECONDS: Final = 0.5
"""Interval at which the auditor polls for changes if nothing wakes it."""
GATHER_SECONDS: Final = 0.1
"""Delay after a change, so that a burst of log entries needs only one comparison, and its events share their syncs."""
POLL_SECONDS: Final = 5.0
"""Interval at which all audit trails are read.

A trail without `is_polled` is also read after each command of its state machine.
"""
LEADERLESS_SECONDS: Final = 2.0
"""Time without a leader after which an event is recorded. An election takes less."""
START_ATTEMPTS: Final = 5
"""Maximum number of attempts to store the baseline for a new node's events at startup.

Reading the tables can time out on a busy host.
"""
REFUSED_HOSTS: Final = 256
"""Maximum number of (code, address) pairs remembered to suppress duplicate `join-refused` events."""

Leadership = Callable[[], tuple[str | None, int]]
"""A function that returns the leader's id (or None) and the term. It raises an error if the node has stopped."""


class Auditor(Background):
    """Records the events of one node. Thread-safe. `close` records any events that are still queued."""

    def __init__(
        self,
        host: Host,
        directory: DataDirectory,
        recorder: Recorder,
        leadership: Leadership,
        label: Callable[[str], str],
        trails: Sequence[AuditTrail],
    ) -> None:
        """Load the cluster state that was last seen.

        `label` returns the name of a member that is not in the tables yet, because a joining node hears of the leader
        before it has the tables.
        """
        super().__init__(f"audit-{host.name}", first_pause=INTERVAL_SECONDS)
        self._label = label
        self._host = host
        self._directory = directory
        self._recorder = recorder
        self._leadership = leadership
        self._posted: SimpleQueue[tuple[str, dict[str, Any]]] = SimpleQueue()
        # Time of the last event for each (code, address) of a refused join, oldest first.
        self._refused: dict[tuple[str, str], float] = {}
        # Guards `_refused`, because each joining host is served by its own thread.
        self._refused_lock = threading.Lock()
        # The last recorded leader and term, or None after the loss of the leader was recorded.
        self._leader: tuple[str | None, int] | None = None
        self._leaderless_since = float("inf")
        self._has_failed = False
        self._job = Job(Supervision.current().jobs, "changes are not recorded as events")
        # The cluster state that was last seen, or None in a new node.
        self._last = self._read()
        # Set while the cluster's tables may differ from `_last`.
        self._changed = threading.Event()
        self._changed.set()
        self._feed = ChangeFeed(host, directory, recorder, trails, self._job)
        self._final_event: str | None = None
        self._machines = {trail.machine for trail in trails}
        # For each state machine, a flag that is set while it may have new changes.
        self._new = {trail.machine: threading.Event() for trail in trails if not trail.is_polled}
        self._next_full_report = 0.0
        for machine in self._new:
            host.on_apply(machine, partial(self._on_command, machine))
        host.on_apply("cluster", self._on_cluster_command)

    def start(self) -> None:
        """Start the thread. Call this once the tick thread is running, and before anything can make a change."""
        for attempt in range(1, START_ATTEMPTS + 1):
            try:
                self._store_baseline()
                break
            except (RaftclusterError, OSError) as error:
                if attempt == START_ATTEMPTS:  # The first step then sets the baseline, as on a joining node.
                    log.warning("this node's events may lack the first changes: %s; see `raftcluster audit`", error)
        super().start()

    def _store_baseline(self) -> None:
        """Store the baseline for a new node's events, so that they include the node's very first changes.

        A joining node has no tables yet, so the auditor's first step sets the baseline instead. The existing members
        record such a node's first changes.
        """
        if self._last is None:
            self._compare()
        genesis = self._directory.path / GENESIS
        if self._last is None and exists(genesis):
            self._save(ObservedCluster.at_genesis(read_file(genesis)))
        if self._last is not None:
            self._feed.begin()

    def post(self, name: str, **fields: Any) -> None:
        """Queue an event for recording. Does not block, so it may be called on the tick thread."""
        self._posted.put((name, fields))
        self._wake.set()

    def post_start(self, product: str, address: Address) -> None:
        """Queue the `node-started` event, and `node-artefact` if a push or the Debian package installed raftcluster."""
        self.post("node-started", version=product, listen="{}:{}".format(*address))
        if pushed := artefact.running():
            self.post("node-artefact", artefact=pushed)

    def end_with(self, name: str) -> None:
        """Set the event that is recorded last, when the auditor closes."""
        self._final_event = name

    def on_refused(self, code: str, address: str, reason: str) -> None:
        """Record that a host was not allowed to join.

        Hosts without any credentials can trigger this event, so it is limited to one per `REFUSAL_LOG_SECONDS` for each
        address and code.
        """
        key = (code, address)
        now = time.monotonic()
        with self._refused_lock:
            if now - self._refused.get(key, -REFUSAL_LOG_SECONDS) < REFUSAL_LOG_SECONDS:
                return
            self._refused.pop(key, None)
            self._refused[key] = now
            if len(self._refused) > REFUSED_HOSTS:
                oldest = next(iter(self._refused))
                del self._refused[oldest]
        self.post("join-refused", code=code, address=address, reason=reason[:200])

    def _on_command(self, machine: str, index: int) -> None:
        self._new[machine].set()
        self._wake.set()

    def _on_cluster_command(self, index: int) -> None:
        self._changed.set()
        self._wake.set()

    def _step(self) -> float:
        self._recorder.retry()
        self._record_posted()
        is_complete = False
        try:
            with self._job.step():
                if any(flag.is_set() for flag in (self._changed, *self._new.values())):
                    self._closed.wait(GATHER_SECONDS)
                if self._changed.is_set():
                    self._changed.clear()
                    self._compare()
                self._report_changes()
            self._check_leader()
            is_complete = True
            self._job.note_success()
        except (Unavailable, Removed) as error:  # The node is closing or was removed, or the tick thread is late.
            log.debug("audit postponed: %s", error)
        except RaftclusterError as error:
            self._job.note_failure(error)
            if not self._has_failed:
                self._has_failed = True
                self._recorder.note("node-failed", reason=str(error))
        finally:
            if not is_complete:  # The next step rechecks everything.
                self._changed.set()
                self._next_full_report = 0.0
        return INTERVAL_SECONDS

    def _finish(self) -> None:
        self._record_posted()
        if self._final_event is not None:
            self._recorder.note(self._final_event)

    def _report_changes(self) -> None:
        """Record events for the new audit trail entries of each state machine that may have changed."""
        machines = {name for name, event in self._new.items() if event.is_set()}
        if time.monotonic() >= self._next_full_report:
            self._next_full_report = time.monotonic() + POLL_SECONDS
            machines |= self._machines
        for name in machines & self._new.keys():
            self._new[name].clear()
        if machines:
            self._feed.record(machines)

    def _record_posted(self) -> None:
        while not self._posted.empty():
            name, fields = self._posted.get()
            self._recorder.note(name, **fields)

    def _compare(self) -> None:
        """Record an event for each difference between the cluster's tables and the state that was seen last."""
        view, tokens = self._host.query(
            "cluster", lambda rows, now: (ClusterView.read(rows, now), ClusterTables(rows).invitations())
        )
        if view.active is None:  # The cluster's genesis is not applied yet.
            return
        if self._last is not None and view.revision <= self._last.revision:
            return
        seen = ObservedCluster.at(view, tokens)
        if self._last is not None:
            for name, fields in changes(self._last, seen):
                self._recorder.note(name, **fields)
        self._save(seen)

    def _save(self, seen: ObservedCluster) -> None:
        self._last = seen
        keep_progress(self._directory, FILE, asdict(seen))

    def _read(self) -> ObservedCluster | None:
        """Return the stored state, or None if the file is missing or damaged."""
        loss = "events of what happened while this node was down are not recorded"
        return read_progress(self._directory, FILE, lambda fields: ObservedCluster(**fields), loss)

    def _check_leader(self) -> None:
        """Record a new leader or term, or the lack of a leader once that has persisted."""
        leader, term = self._leadership()
        now = time.monotonic()
        if leader is None:
            self._leaderless_since = min(self._leaderless_since, now)
            if now - self._leaderless_since >= LEADERLESS_SECONDS and self._leader is not None:
                self._leader = None
                self._recorder.note("leader-lost", term=term)
            return
        self._leaderless_since = float("inf")
        if self._leader != (leader, term):
            self._leader = (leader, term)
            self._recorder.note("leader-changed", leader=self._name(leader), leader_id=leader, term=term)

    def _name(self, member: str) -> str:
        if self._last and member in self._last.members:
            name, *_ = self._last.members[member]
            return str(name)
        return self._host.name if member == self._host.id else self._label(member)
