"""The auditor records events about the cluster as this node sees it, on a thread of its own.

Log entries, changes of leadership and `post` wake it. It compares the members and certificates with the state that it
saw last, has `ChangeFeed` record the new changes of each state machine, and watches who leads.

A state is saved after its events are recorded. So after a crash in between, an event is repeated rather than lost.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.events.audit import AuditTrail
from raftcluster.events.recorder import Recorder
from raftcluster.hosts.installation import artefact
from raftcluster.internal.background import Background
from raftcluster.internal.file_status import exists
from raftcluster.internal.host import Host
from raftcluster.internal.jobs import Job
from raftcluster.internal.limits import REFUSAL_LOG_SECONDS
from raftcluster.internal.supervision import Supervision
from raftcluster.membership.change_events import ObservedCluster, changes
from raftcluster.membership.reconciler import GENESIS
from raftcluster.membership.tables import ClusterTables, ClusterView
from raftcluster.node.change_feed import ChangeFeed, keep_progress
from raftcluster.storage.directory import DataDirectory, read_file
from raftcluster.transport.ports import Address

log = logging.getLogger("raftcluster.events")

FILE: Final = "audit.json"
"""This file in the data directory holds the state of the cluster that the auditor saw last."""
INTERVAL_SECONDS: Final = 0.5
"""The auditor looks for changes at this interval if nothing wakes it."""
GATHER_SECONDS: Final = 0.1
"""The auditor waits this long after a change of the cluster's tables, so that it compares a group of entries once.

Such entries come in groups: a new generation of certificates has a dozen.
"""
POLL_SECONDS: Final = 5.0
"""All audit trails are read at this interval. A trail that `is_polled` is read at no other time."""
LEADERLESS_SECONDS: Final = 2.0
"""An event is recorded after this time without a leader; an election takes less."""
START_ATTEMPTS: Final = 5
"""A new node tries this often to read the state from which its events begin. A read times out on a busy host."""
REFUSED_HOSTS: Final = 256
"""This many refused hosts are remembered at most, to avoid repeated events about them."""

Leadership = Callable[[], tuple[str | None, int]]
"""Returns the leader's id or None, and the term. Raises `RaftclusterError` when the node has stopped."""


class Auditor(Background):
    """Records the events of one node. `close` records those that are still queued. Any thread may call it."""

    def __init__(
        self,
        host: Host,
        directory: DataDirectory,
        recorder: Recorder,
        leadership: Leadership,
        label: Callable[[str], str],
        trails: Sequence[AuditTrail],
    ) -> None:
        """`label` names a member that is not in the tables yet: a joining node hears of the leader first."""
        super().__init__(f"audit-{host.name}", first_pause=INTERVAL_SECONDS)
        self._label = label
        self._host = host
        self._directory = directory
        self._recorder = recorder
        self._leadership = leadership
        self._posted: SimpleQueue[tuple[str, dict[str, Any]]] = SimpleQueue()
        self._refused: dict[tuple[str, str], float] = {}
        """Maps the code and the address of a refused join to the time of its last event, oldest first."""
        self._refusing = threading.Lock()
        """This lock guards `_refused`, because each joining host has a thread of its own."""
        self._leader: tuple[str | None, int] | None = None
        """These are the leader and the term that were recorded last. It is None after a recorded loss."""
        self._leaderless_since = float("inf")
        self._has_failed = False
        self._job = Job(Supervision.current().jobs, "changes are not recorded as events")
        self._last = self._read()
        """This is the state of the cluster that was seen last, or None in a new node."""
        self._changed = threading.Event()
        """This is set while the cluster's tables may differ from `_last`."""
        self._changed.set()
        self._feed = ChangeFeed(host, directory, recorder, trails, self._job)
        self._final_event: str | None = None
        self._machines = {trail.machine for trail in trails}
        self._new = {trail.machine: threading.Event() for trail in trails if not trail.is_polled}
        """Maps each state machine to a flag that is set while the machine may have new changes."""
        self._next_full_report = 0.0
        for machine in self._new:
            host.on_apply(machine, partial(self._on_command, machine))
        host.on_apply("cluster", self._on_cluster_command)

    def start(self) -> None:
        """Start the thread. Call this when the tick thread runs, and before anything can make a change."""
        for attempt in range(1, START_ATTEMPTS + 1):
            try:
                self._note_beginning()
                break
            except (RaftclusterError, OSError) as error:
                if attempt == START_ATTEMPTS:  # The node then begins at its first step, as a joining one does.
                    log.warning("this node's events may lack the first changes: %s; see `raftcluster audit`", error)
        super().start()

    def _note_beginning(self) -> None:
        """Store the state from which a new node's events begin, so that its very first changes are among them.

        A joining node has no tables yet. It begins at its first step, and the members record its first changes.
        """
        if self._last is None:
            self._compare()
        genesis = self._directory.path / GENESIS
        if self._last is None and exists(genesis):
            self._keep(ObservedCluster.at_genesis(read_file(genesis)))
        if self._last is not None:
            self._feed.begin()

    def post(self, name: str, **fields: Any) -> None:
        """Queue an event for recording. This does not wait, so the tick thread may call it."""
        self._posted.put((name, fields))
        self._wake.set()

    def post_start(self, product: str, address: Address) -> None:
        """Record the node's start, and the artefact if a push has installed its program."""
        self.post("node-started", version=product, listen="{}:{}".format(*address))
        if pushed := artefact.running():
            self.post("node-artefact", artefact=pushed)

    def end_with(self, name: str) -> None:
        """Set the event that is recorded last, when the auditor closes."""
        self._final_event = name

    def on_refused(self, code: str, address: str, reason: str) -> None:
        """Record that a host was not allowed to join.

        Hosts without any credentials can cause this. So it is recorded only once within `REFUSAL_LOG_SECONDS` for each
        address and code.
        """
        key = (code, address)
        now = time.monotonic()
        with self._refusing:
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

    def _on_cluster_command(self, index: int) -> None:
        self._changed.set()
        self._wake.set()

    def _step(self) -> float:
        self._recorder.retry()
        self._record_posted()
        is_complete = False
        try:
            with self._job.step():
                if self._changed.is_set():
                    self._closed.wait(GATHER_SECONDS)
                    self._changed.clear()
                    self._compare()
                self._report_changes()
            self._check_leader()
            is_complete = True
            self._job.note_success()
        except Unavailable as error:  # The node is closing, or the tick thread is late.
            log.debug("audit postponed: %s", error)
        except RaftclusterError as error:
            self._job.note_failure(error)
            if not self._has_failed:
                self._has_failed = True
                self._recorder.note("node-failed", reason=str(error))
        finally:
            if not is_complete:  # The next step looks at everything again.
                self._changed.set()
                self._next_full_report = 0.0
        return INTERVAL_SECONDS

    def _finish(self) -> None:
        self._record_posted()
        if self._final_event is not None:
            self._recorder.note(self._final_event)

    def _report_changes(self) -> None:
        """Record the new changes in the audit trails of those state machines that may have some."""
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
        self._keep(seen)

    def _keep(self, seen: ObservedCluster) -> None:
        self._last = seen
        keep_progress(self._directory, FILE, asdict(seen))

    def _read(self) -> ObservedCluster | None:
        """Return the stored state, or None if the file is missing or damaged."""
        try:
            content = (self._directory.path / FILE).read_bytes()
            return ObservedCluster(**json.loads(content))
        except FileNotFoundError:
            return None
        except (ValueError, TypeError) as error:
            log.warning(
                "%s is damaged; events of what happened while this node was down are not recorded: %s", FILE, error
            )
            return None

    def _check_leader(self) -> None:
        """Record a new leader or term, and the lack of a leader once it has lasted."""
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
