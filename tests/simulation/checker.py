"""Checks Raft's safety properties from outside the replica, with which it shares no code.

The checker observes the records that a process submits to its log (`on_log_submit`), its messages (`on_send`), its
hooks (`on_apply`, `on_role_change`), its disk, and its public state after every step (`check_step`).

Violations are named as in the Raft paper: *election safety*, *leader append-only*, *log matching*, *leader
completeness*, *state machine safety*. Durability is checked as well.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol

from raftcluster.codec import Value, unpack
from raftcluster.consensus.replica import Replica
from raftcluster.machine import ReadTables, StateMachine
from raftcluster.notifications import machine as notifications_machine
from raftcluster.storage.ports import Entry, Record
from tests.simulation.reference import Reference, digest, membership_change
from tests.simulation.scheduler import Scheduler
from tests.simulation.services.greylisting import GreylistChecker
from tests.simulation.services.leases import LeaseChecker
from tests.simulation.services.lists import ListChecker
from tests.simulation.services.notifications import NotificationChecker
from tests.simulation.services.quarantine import QuarantineChecker
from tests.simulation.timekeeping import ClusterTimeChecker, TimeMetadata
from tests.support.memory_storage import MemoryDisk

LATE_SECONDS = 0.05
"""The delay from which a message could make a bounded read wrong."""


class ObservedProcess(Protocol):
    """A process, as the checker sees it."""

    name: str
    image: MemoryDisk
    incarnation: int
    began: float

    @property
    def replica(self) -> Replica | None: ...


class _Log:
    """A process's log, rebuilt from the records that it has submitted."""

    def __init__(self, image: MemoryDisk) -> None:
        self.entries: list[Entry] = list(image.entries)
        self.changes = [(e[1], c) for e in self.entries if (c := membership_change(e[0])) is not None]
        self.applied = max(1, image.index)
        self.commit = 1

    def cut(self, start: int, end: int) -> list[Entry]:
        """Remove the entries of these positions and return them."""
        removed = self.entries[start:end]
        del self.entries[start:end]
        if self.changes:
            kept = range(self.entries[0][1], self.entries[-1][1] + 1) if self.entries else range(0)
            self.changes = [c for c in self.changes if c[0] in kept]
        return removed


def _entry_at(entries: Sequence[Entry], index: int) -> Entry | None:
    position = index - entries[0][1] if entries else -1
    return entries[position] if 0 <= position < len(entries) else None


class Checker:
    """Collects the violations of one run. The simulation stops as soon as there is one."""

    def __init__(
        self,
        scheduler: Scheduler,
        processes: Mapping[str, ObservedProcess],
        founders: Iterable[str],
        machines: Iterable[StateMachine],
        ring: int,
        compare_seconds: float = 0.0,
        notifications: int = notifications_machine.NOTIFICATIONS,
    ) -> None:
        """Create the checker.

        `compare_seconds` is the least interval between two full comparisons of a process's disk, or 0 to compare at
        every checkpoint. `notifications` is the number of notifications that the cluster retains.
        """
        self._scheduler, self._processes = scheduler, processes
        self.violations: list[str] = []
        self.reference = Reference(machines, founders, ring, self._on_command)
        self.on_late_message: Callable[[str], None] = lambda name: None
        self.time = ClusterTimeChecker(self.violate)
        self.greylist = GreylistChecker(self.violate)
        self.leases = LeaseChecker(self.violate, lambda: scheduler.time, self.time.timeline_position)
        self.notifications = NotificationChecker(self.violate, notifications)
        self.lists = ListChecker(self.violate)
        claims = LeaseChecker(self.violate, lambda: scheduler.time, self.time.timeline_position)
        self.quarantine = QuarantineChecker(self.violate, claims)
        self._stamped = 0
        """The last term of which a stamped entry is committed."""
        self._applying = 0
        """The term of the entry that the reference model is applying."""
        self._logs: dict[str, _Log] = {}
        self._written: dict[tuple[int, int], tuple[bytes, int]] = {}
        """(index, term) -> (command, term of the entry before)."""
        self.committed: dict[int, tuple[bytes, int]] = {}
        self._committed_in: dict[int, int] = {}
        """index -> the term in which it was first seen committed."""
        self._quorums: dict[int, frozenset[str]] = {}
        self._leaders: dict[int, tuple[str, int]] = {}
        self._votes: dict[tuple[str, int], str] = {}
        self._lost: dict[str, MemoryDisk] = {}
        self._units: dict[str, int] = {}
        self._compare_seconds = compare_seconds
        self._compare_at: dict[str, float] = {}
        self._terms: dict[str, int] = {}
        self._unverified: list[tuple[bytes, list[Any]]] = []
        self._numbers: set[int] = set()
        """The numbers that were added to the ledger. Each may be added only once."""
        self._not_applied: dict[int, str] = {}
        self.revision = 0
        self.on_cluster_command: Callable[[ReadTables, frozenset[str]], None] | None = None
        """Called with the cluster's tables and the voters after each command of the `cluster` state machine."""

    def violate(self, kind: str, detail: str) -> None:
        """Record the violation of an invariant."""
        self._scheduler.trace("!!!!", f"{kind}: {detail}")
        self.violations.append(f"{kind}: {detail}")

    # ---- a process's log

    def on_start(self, process: ObservedProcess) -> None:
        self._logs[process.name] = _Log(process.image)
        self.time.on_restart(process.name)

    def on_crash(self, process: ObservedProcess) -> None:
        if process.image.term < self._terms.get(process.name, 0):
            self.violate("durability", f"{process.name} forgets term {self._terms[process.name]}")

    def on_log_submit(self, process: ObservedProcess, records: Sequence[Record]) -> None:
        """Check the records that a process submits to its log."""
        log = self._logs[process.name]
        for record in records:
            if record[0] == "append":
                self._append(process, log, (record[1], record[2], record[3]))
            elif record[0] == "truncate":
                position = max(0, record[1] - log.entries[0][1]) if log.entries else 0
                removed = log.cut(position, len(log.entries))
                self._scheduler.counts["truncations"] += bool(removed)
                self._check_removed(process, removed)
                if process.replica is not None and process.replica.engine.is_leader and removed:
                    self.violate("leader append-only", f"{process.name} removes from {record[1]} on")
            elif record[0] == "reset":
                self._check_removed(process, log.cut(0, len(log.entries)))
            elif record[0] == "cut" and log.entries:
                if record[1] > process.image.index:
                    self.violate("cut", f"{process.name} cuts at {record[1]}, its tables are at {process.image.index}")
                log.cut(0, record[1] - log.entries[0][1])

    def _append(self, process: ObservedProcess, log: _Log, entry: Entry) -> None:
        command, index, term = entry
        if not log.entries:
            log.entries.append(entry)  # the beginning of a log: a stand-in, or the first of all entries
            return
        before = log.entries[-1]
        if index != before[1] + 1 or term < before[2]:
            self.violate("log", f"{process.name} writes {index} of term {term} after {before[1]} of term {before[2]}")
        known = self._written.setdefault((index, term), (command, before[2]))
        if known != (command, before[2]):
            self.violate("log matching", f"{process.name} writes another {index} of term {term}")
        log.entries.append(entry)
        replica = process.replica
        leads = replica is not None and replica.engine.is_leader and replica.engine.term == term
        if (change := membership_change(command)) is not None:
            if leads and replica is not None:
                open_changes = [i for i, _ in log.changes if i > replica.engine.commit_index]
                if open_changes:
                    self.violate("one change at a time", f"{process.name} at {index}, {open_changes[0]} is open")
            log.changes.append((index, change))
        if leads and command[:1] == b"\x00":
            self._track_leader_time(process)
            stamp = int.from_bytes(command[1:9], "big")
            self.time.on_stamp(process.name, index, term, stamp, process.began, self._scheduler.time)

    def _check_removed(self, process: ObservedProcess, removed: Iterable[Entry]) -> None:
        for command, index, term in removed:
            if index > process.image.index and self.committed.get(index) == (command, term):
                self.violate("durability", f"{process.name} removes the committed entry {index} of term {term}")
                return

    def _voters(self, replica: Replica) -> frozenset[str]:
        """Return the voters as of the end of the replica's log.

        They come from the reference history as far as the replica has applied it, and from its own log after that.
        """
        base = min(replica.engine.applied, self.reference.head)
        voters, changes = self.reference.voters[base], []
        for command, index, _ in reversed(replica.journal.entries):
            if index <= base:
                break
            if (change := membership_change(command)) is not None:
                changes.append(change)
        for action, node in reversed(changes):
            voters = voters | {node} if action == "add" else voters - {node}
        return voters

    # ---- messages

    def on_send(self, process: ObservedProcess, peer: str, message: Mapping[str, Any]) -> object:
        """Check an outgoing message, and return the metadata to pass to `on_receive`."""
        kind = message["type"]
        if kind == "response_vote":
            self._check_vote(process.name, message["term"], peer)
        elif kind == "request_vote":
            self._check_vote(process.name, message["term"], process.name)
        elif kind in ("append_entries", "next_node_idx") and message.get("time") is not None:
            replica = process.replica
            if kind == "append_entries" and replica is not None and replica.engine.is_leader:
                self._track_leader_time(process)
            return self.time.metadata(process.name, self._scheduler.time)
        return None

    def _check_vote(self, voter: str, term: int, candidate: str) -> None:
        if self._votes.setdefault((voter, term), candidate) != candidate:
            self.violate("one vote", f"{voter} votes for {candidate} in term {term} as well")
        self._terms[voter] = max(self._terms.get(voter, 0), term)

    def on_receive(self, process: ObservedProcess, peer: str, message: Mapping[str, Any], note: object) -> None:
        replica = process.replica
        if not isinstance(note, TimeMetadata) or replica is None or peer not in replica.guard.linked:
            return
        engine, term, now = replica.engine, message["term"], self._scheduler.time
        if message["type"] == "append_entries":
            if term >= engine.term and not (engine.is_leader and term == engine.term):
                self.time.on_append(process.name, term, note, now)
        elif engine.is_leader and term == engine.term:
            self.time.on_time_reply(process.name, peer, term, note, now)

    def after_receive(self, process: ObservedProcess, note: object) -> None:
        """Call `on_late_message` if the process has just handled a message that was delayed."""
        if isinstance(note, TimeMetadata) and self._scheduler.time - note.sent > LATE_SECONDS:
            self.on_late_message(process.name)

    def _track_leader_time(self, process: ObservedProcess) -> None:
        replica, now = process.replica, self._scheduler.time
        if replica is None or self.time.refresh_leader(process.name, term := replica.engine.term, now):
            return
        if replica.clock.now() is not None:
            # The leader's log may hold stamps of a later term than it has been told of. They will be committed together
            # with its own entries.
            own = (entry[2] for entry in replica.journal.entries if entry[0][:1] == b"\x00" and entry[2] < term)
            self.time.on_leader_start(process.name, term, now, self._voters(replica), max(self._stamped, *own, 0))

    # ---- hooks

    def on_role_change(self, process: ObservedProcess) -> None:
        """Check election safety and leader completeness if the process has become leader."""
        replica = process.replica
        assert replica is not None
        term = replica.engine.term
        if not replica.engine.is_leader:
            return
        who = (process.name, process.incarnation)
        if self._leaders.get(term) == who:
            return
        self._scheduler.counts["elections"] += 1
        self._scheduler.counts["leadership transfers"] += replica.guard.election.transfer_term == term - 1
        self._scheduler.trace(process.name, f"leads in term {term}")
        if self._leaders.setdefault(term, who) != who:
            self.violate("election safety", f"{process.name} and {self._leaders[term][0]} lead in term {term}")
        journal = replica.journal
        for index, (command, committed) in self.committed.items():
            if self._committed_in[index] >= term or index <= process.image.index:
                continue
            held = journal.get(index)
            if held is None or (held[0], held[2]) != (command, committed):
                self.violate("leader completeness", f"{process.name} leads in term {term} without entry {index}")
                return

    def on_apply(self, process: ObservedProcess, entry: Entry) -> None:
        """Check an entry that the process has applied, or up to which it has installed a snapshot."""
        replica, log = process.replica, self._logs[process.name]
        assert replica is not None
        command, index, term = entry
        if replica.engine.applied == index:
            log.applied = index
            if not 1 <= index <= self.reference.head:
                self.violate("state machine safety", f"{process.name} installs {index}, which nobody has applied")
            return
        if index != log.applied + 1:
            self.violate("state machine safety", f"{process.name} applies {index} after {log.applied}")
        log.applied = index
        if index == self.reference.head + 1:
            self._applying = term
            self.reference.apply(entry)
            self.notifications.expire(self.reference.stamps[-1])
        elif index <= self.reference.head:
            known = self.reference.entries[index]
            if (known[0], known[2]) != (command, term):
                self.violate("state machine safety", f"{process.name} applies another entry {index}")

    def _on_command(
        self, index: int, machine: str, request_id: bytes, command: Value, result: list[Any], stamp: int
    ) -> None:
        if machine == "ledger" and result[0] == 0:
            number = command[1]
            if number in self._numbers:
                self.violate("exactly once", f"operation {number} is applied again at {index}")
            self._numbers.add(number)
            if number in self._not_applied:
                self.violate("exactly once", f"operation {number} is applied; {self._not_applied[number]} said never")
        elif machine == "greylist":
            self.greylist.on_commit(command, result, stamp)
        elif machine == "lease":
            self.leases.on_commit(command, result, stamp, (index, self._applying))
        elif machine == "notifications":
            self.notifications.on_commit(command, result, stamp, escalates=self.reference.has_safe_defaults)
        elif machine == "lists":
            self.lists.on_commit(command, result, stamp)
        elif machine == "quarantine":
            self.quarantine.on_commit(command, result, stamp, (index, self._applying))
        elif machine == "cluster" and self.on_cluster_command is not None:
            self.on_cluster_command(self.reference.view("cluster"), self.reference.voters[-1])
        elif machine == "config" and result[0] == 0 and type(result[1]) is int:  # a part of an upload makes no revision
            if result[1] != self.revision + 1:
                self.violate("config", f"revision {result[1]} follows {self.revision}")
            self.revision = result[1]

    # ---- checks after each step

    def check_step(self, process: ObservedProcess) -> None:
        """Check a process's commit index, applied index and durable index after a step."""
        replica = process.replica
        if replica is None:
            return
        engine, journal, log = replica.engine, replica.journal, self._logs[process.name]
        commit, durable = engine.commit_index, journal.durable_index
        if commit > log.commit:
            self._check_commits(process, replica, log, commit)
        if engine.applied > commit:
            self.violate("state machine safety", f"{process.name} has applied {engine.applied}, committed {commit}")
        if engine.is_leader:
            if commit > durable:
                self.violate("durability", f"leader {process.name} commits {commit} and holds durably {durable}")
            self._track_leader_time(process)
        if durable > process.image.index:
            held = _entry_at(process.image.entries, durable)
            if held is None or held != journal.get(durable):
                self.violate("durability", f"{process.name} believes that {durable} is durable")
        if self._unverified:
            self._verify()

    def _check_commits(self, process: ObservedProcess, replica: Replica, log: _Log, commit: int) -> None:
        journal, term = replica.journal, replica.engine.term
        for index in range(log.commit + 1, commit + 1):
            entry = journal.get(index)
            if entry is None or (index <= process.image.index and index == journal.first_index):
                continue  # came with a snapshot
            known = self.committed.get(index)
            if known is None:
                self.committed[index] = (entry[0], entry[2])
                if entry[0][:1] == b"\x00":
                    self._stamped = max(self._stamped, entry[2])
                self._committed_in[index] = term
                voters = self._quorums[index] = self._voters(replica)
                if 2 * len(self._holders(index, entry[2], voters)) <= len(voters):
                    self.violate(
                        "durability",
                        f"{process.name} commits {index} of term {entry[2]}, durable on "
                        f"{self._holders(index, entry[2], voters)} of {sorted(voters)}",
                    )
            elif known != (entry[0], entry[2]):
                self.violate("state machine safety", f"{process.name} commits another entry {index}")
        log.commit = commit

    def on_wipe(self, process: ObservedProcess) -> None:
        """Note that a process has lost its stores.

        It must take no part any more, so nobody can win a vote in its place. What it held therefore still counts as
        held by it.
        """
        self._lost[process.name] = process.image

    def _holders(self, index: int, term: int, voters: Collection[str]) -> list[str]:
        """Return the voters that have this entry on disk."""
        found = []
        for name in sorted(voters):
            image = self._lost.get(name) or self._processes[name].image
            held = _entry_at(image.entries, index)
            if image.index >= index or (held is not None and held[2] == term):
                found.append(name)
        return found

    def on_checkpoint(self, process: ObservedProcess) -> None:
        """Check that the tables on a process's disk equal the reference model's at the same index."""
        image, reference = process.image, self.reference
        index = image.index
        if index == self._units.get(process.name, 0):
            return
        if index < self._units.get(process.name, 0):
            self.violate("checkpoint", f"{process.name}'s tables go back to {index}")
        self._units[process.name] = index
        self._scheduler.counts["checkpoints"] += 1
        if index > reference.head or image.anchor is None:
            self.violate("checkpoint", f"{process.name}'s tables are at {index}, which nobody has applied")
            return
        if self._scheduler.time >= self._compare_at.get(process.name, 0.0):
            self._compare_at[process.name] = self._scheduler.time + self._compare_seconds
            if digest(image.tables) != reference.digests[index]:
                self.violate("checkpoint", f"{process.name}'s tables at {index} are not those of the log's prefix")
        at, term, command, previous, voters, stamp = unpack(image.anchor)
        known = reference.entries[index]
        if (at, term, command) != (index, known[2], known[0]) or previous != reference.entries[index - 1][2]:
            self.violate("checkpoint", f"{process.name}'s anchor at {index} is not the log's entry")
        if frozenset(voters) != reference.voters[index]:
            self.violate("configuration", f"{process.name}'s checkpoint at {index} says {voters}")
        if stamp != reference.stamps[index]:
            self.violate("checkpoint", f"{process.name}'s anchor at {index} has the stamp {stamp}")

    # ---- periodic and final checks

    def check_periodic(self) -> None:
        """Run the checks that are too expensive for every step."""
        random = self._scheduler.random
        places = sorted(self.committed)
        if places:
            for index in {places[-1], *random.choices(places, k=3)}:
                term, voters = self.committed[index][1], self._quorums[index]
                if 2 * len(self._holders(index, term, voters)) <= len(voters):
                    self.violate("durability", f"the committed entry {index} is durable on no majority any more")
        for process in self._processes.values():
            replica = process.replica
            if replica is not None:
                voters = self._voters(replica)
                if replica.engine.others != voters - {process.name}:
                    self.violate(
                        "configuration",
                        (
                            f"{process.name} counts {sorted(replica.engine.others)} besides itself, "
                            f"its log {sorted(voters)}"
                        ),
                    )

    def check_tables(self, process: ObservedProcess) -> None:
        """Check that a process's tables in memory equal the reference model's at its applied index."""
        replica = process.replica
        if replica is None:
            return
        index = replica.engine.applied
        tables = {name: _rows(replica, name) for name in self.reference.tables}
        if index > self.reference.head or digest(tables) != self.reference.digests[index]:
            self.violate("state machine safety", f"{process.name}'s state at {index} is not that of the log's prefix")

    def finish(self) -> None:
        """Run the final checks on the whole history."""
        self.time.check([(i, t) for i, (_, t) in sorted(self.committed.items())])
        tables, stamp = self.reference.tables, self.reference.stamps[-1]
        self.notifications.finish({int.from_bytes(key, "big") for key in tables["notifications.items"]})
        rows = {tuple(key.decode().split("/", 2)): unpack(row) for key, row in tables["lists.entries"].items()}
        self.lists.finish({key: (row[0], row[5]) for key, row in rows.items()}, stamp)  # type: ignore[misc]
        releases = {(k[:-2], k[-2:]): unpack(row) for k, row in tables["quarantine.releases"].items()}
        held = {(k, int.from_bytes(n, "big")): (row[0], row[8]) for (k, n), row in releases.items()}
        self.quarantine.finish(held, set(tables["quarantine.states"]), stamp)
        for process in self._processes.values():
            self.check_tables(process)

    # ---- client results

    def on_client_result(self, request_id: bytes, result: list[Any]) -> None:
        """Record a client's result, to be compared with the reference model at the end of the step."""
        self._unverified.append((request_id, result))

    def on_not_applied(self, number: int, who: str) -> None:
        """Record that a client was told that its operation will never be applied."""
        self._not_applied[number] = who
        if number in self._numbers:
            self.violate("exactly once", f"operation {number} was applied; {who} says that it was not")

    def _verify(self) -> None:
        waiting, self._unverified = self._unverified, []
        for request_id, results in waiting:
            known = self.reference.results.get(request_id)
            if [3] not in results and known != results:
                self.violate(
                    "exactly once", f"a client is told {results} for {request_id.hex()}, the history says {known}"
                )


def _rows(replica: Replica, table: str) -> dict[bytes, bytes]:
    found: dict[bytes, bytes] = {}
    start, page = b"", 500
    while True:
        rows = replica.applier.overlay.scan(table, start, None, page)
        found.update(rows)
        if len(rows) < page:
            return found
        start = rows[-1][0] + b"\0"
