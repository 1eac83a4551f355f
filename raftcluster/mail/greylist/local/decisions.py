"""Greylist decisions that this node makes locally, without the cluster.

They are used while the cluster does not answer (`on_unavailable = local`), while the host changes its cluster,
or always (`replicate = off`).

The rules are the same as in the cluster, except that `training` does not extend the retry window. A triplet's record is
the node's local one, joined with the cluster's as far as the node has applied it (`records`). The time comes from
`clock`, which also works on a node that started without a quorum. A decision is returned once it is on this node's
disk, and many decisions share one write. A repeated check in the same SMTP transaction gets the same answer.

When the cluster is available again, the local records are merged into its tables in commands of bounded size
(`machine.record_merge`), and then deleted locally. Records that a check is waiting for go first, and clients and
aliases last. The node counts local checks under a separate label, so that the join loses none of the cluster's counts.
While `replicate` is off, nothing is merged, and expired rows are deleted incrementally.

One background thread does the work. It starts with the first decision, or immediately if there are rows to merge.
`decide`, `merge_first` and `close` may be called from any thread.
"""

import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable, Mapping, Sequence
from itertools import chain, islice
from queue import SimpleQueue
from struct import error as cut_short
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Refusal, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.local.clock import ClockReading, LocalClock
from raftcluster.mail.greylist.local.records import (
    ALIASES_PREFIX,
    CLIENTS_PREFIX,
    RECORDS_PREFIX,
    Applied,
    Correction,
    LocalAlias,
    LocalRecord,
    LocalTable,
    Own,
    Rows,
)
from raftcluster.mail.greylist.machine import check
from raftcluster.mail.greylist.machine.aliases import ALIAS, STORED
from raftcluster.mail.greylist.machine.check import CheckOutcome
from raftcluster.mail.greylist.machine.checks import earned
from raftcluster.mail.greylist.machine.clients import CLIENTS_MAX, ClientRecord, client_key, count_pass, decode_client
from raftcluster.mail.greylist.machine.machine import NAME
from raftcluster.mail.greylist.machine.record import NODE, NODE_BYTES, Record
from raftcluster.mail.greylist.machine.record_merge import ROWS_MAX
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.machine.standing import count_attempt, standing_of
from raftcluster.mail.greylist.request import CheckRequest

log = get_queued_logger("raftcluster.greylist")

KEPT_MAX: Final = 1_000_000
"""Maximum number of local records, which take about 500 MB.

Further new triplets are not stored, and their mail is deferred unless `training` is on. The same limit applies
separately to local aliases.
"""
GROUP: Final = 256
"""Target number of checks in one disk write (a group commit). Also the maximum size of a `CheckList`."""
WAITING_MAX: Final = 10_000
"""Queue capacity, in checks.

While the queue is full, further mail is deferred immediately, or passes if `training` is on.
"""
RETRY_SECONDS: Final = 1.0
"""Interval between merge attempts."""
WANTED_SECONDS: Final = 0.05
"""Shorter interval between merge attempts, used while a check is waiting for a merge."""
BATCH_BYTES: Final = 96 * limits.KIB
"""Target size of a merge command. No further row is added once the total size reaches it."""
CLEAN_ROWS: Final = 64
"""Number of rows of each table that the idle thread checks for expiry every second while `replicate` is off.

While the thread is deciding checks, it instead checks two rows per table for each record that it adds.
"""
REPEATED_MAX: Final = 10_000
"""Number of recent outcomes cached, so that a repeated check in an SMTP transaction gets the same answer."""

STORE_ERRORS: Final = (Unavailable, OutcomeUnknown, Refusal)
"""Errors that indicate a problem with the node or its local store, rather than with the request."""

LocalOutcome = CheckOutcome | None
"""The outcome of a local check, or None if the node cannot decide it.

That happens if the table or the queue is full, if the local store fails, or if the node is closed.
"""
OnDecided = Callable[[Sequence[LocalOutcome] | SettingsRevision], None]
"""Callback that receives the outcomes of a list of checks. Must not block.

If the checks were built under outdated settings, it receives the current settings instead.
"""
OnMerged = Callable[[RaftclusterError | None], None]
"""Callback that receives None when a check can go ahead, or the error that prevented the merge. Must not block.

None usually means that the cluster has the triplet's record. It is also passed if `replicate` was turned off, if the
cluster rejected the record, or if the keys of the local table cannot be read.
"""
_Changes = Mapping[LocalTable[Any], Mapping[bytes, LocalRecord | ClientRecord | LocalAlias]]
"""New values, by table and key."""


class CheckList(NamedTuple):
    """A batch of at most `GROUP` checks that were built under the same revision of the settings."""

    size: int
    make_request: Callable[[int], CheckRequest]
    """Builds the i-th request. Called on the background thread, because the submitter may be the tick thread."""
    on_decided: OnDecided


class _MergeFirst(NamedTuple):
    key: bytes
    end: float
    on_merged: OnMerged


class _Batch(NamedTuple):
    table: LocalTable[Any]
    rows: dict[bytes, bytes]
    command: Value
    error: RaftclusterError | None = None


class LocalDecisions(Background):
    """Decides checks locally on a background thread, and merges the resulting records into the cluster's tables."""

    def __init__(self, host: Host, rows: Rows, node: bytes, clock: LocalClock) -> None:
        super().__init__("greylist", first_pause=RETRY_SECONDS)
        self._host = host
        self._rows = rows
        self._clock = clock
        self._label = (node.rstrip(b"\0")[: NODE_BYTES - 1] + b"*").ljust(NODE_BYTES, b"\0")
        self._records = LocalTable(rows, RECORDS_PREFIX, LocalRecord.decode)
        self._clients = LocalTable(rows, CLIENTS_PREFIX, decode_client)
        self._aliases = LocalTable(rows, ALIASES_PREFIX, LocalAlias.decode)
        # Maps each merge command to the table whose rows it carries, in merge order.
        self._tables: dict[str, LocalTable[Any]] = {
            "merge": self._records,
            "clients": self._clients,
            "aliases": self._aliases,
        }
        self._jobs: SimpleQueue[CheckList | _MergeFirst | _Batch] = SimpleQueue()
        self._lock = threading.RLock()  # Reentrant, because a signal handler may call in during a call.
        # Number of checks in `_jobs`. Guarded by `_lock`.
        self._queued_checks = 0
        self._warnings = QuietLog(log)
        # Only the background thread uses the following attributes.
        self._is_merging = False
        # Triplets that checks are waiting for. They are merged first.
        self._awaited_merges: list[_MergeFirst] = []
        # Keyed by `CheckRequest.name`.
        self._recent_outcomes: OrderedDict[Hashable, CheckOutcome] = OrderedDict()
        # The clock reading from the last read of the cluster's tables.
        self._time = ClockReading(now=0, certain=0)
        if rows.begun:
            self._start()

    def __len__(self) -> int:
        """Return the number of records that are not merged yet. Raises `Unavailable` when the node is closed."""
        return len(self._records)

    def decide(self, lists: Sequence[CheckList]) -> None:
        """Decide all of these lists of checks, or none of them if the queue is full.

        Each list's callback is called once, either on the background thread or before this method returns.
        """
        if not self._start(*lists):
            for each in lists:
                each.on_decided([None] * each.size)

    @property
    def may_have_records(self) -> bool:
        """False if all local records are known to be merged."""
        return self._records.may_have_rows

    def may_have(self, key: bytes) -> bool:
        """Return True if the node may have a record of this triplet that is not merged yet."""
        return self._records.may_have(key)

    def merge_first(self, key: bytes, end: float, on_merged: OnMerged) -> None:
        """Merge this triplet's record ahead of all others, and call `on_merged` once.

        The attempt times out at `end`, a `time.monotonic` value.
        """
        if not self._start(_MergeFirst(key, end, on_merged)):
            on_merged(
                Unavailable(
                    "too many checks are waiting for this node's local records to be merged", subject=self._host.name
                )
            )

    def find(self, request: CheckRequest) -> Own:
        """Return the node's local records for a request."""
        related: list[tuple[bytes, bytes, LocalRecord | None]] = []
        for kind, key in ALIAS.iter_unpack(request.aliases):
            if kind in STORED:
                if alias := self._aliases.find(key):
                    related.append((kind, alias.key, self._records.find(alias.key)))
            elif record := self._records.find(key):
                related.append((kind, key, record))
        client = None if request.current.replicate else self._clients.find(client_key(request.network))
        return Own(self._records.find(request.key), client, related)

    def find_allowed_network(self, request: CheckRequest) -> None:
        """Switch a request to its client's network under a former prefix length, if that network is auto-allowed.

        Only this node's local client table is consulted.
        """
        if not (request.current.former_widths and request.current.counts_clients):
            return

        def allow(network: bytes) -> bool:
            client = self._clients.find(client_key(network))
            return client is not None and client.is_allowed(self._time.now, request.current.auto_allow)

        request.prefer_allowed(allow)

    def close(self) -> None:
        """Answer the pending requests and stop the thread. The records stay on disk. Idempotent."""
        with self._lock:  # The lock ensures that no request is queued after the thread has emptied the queue.
            self._closed.set()
        super().close()

    def _start(self, *jobs: CheckList | _MergeFirst) -> bool:
        """Queue the jobs, and start the thread if necessary. Return False if that is impossible."""
        with self._lock:
            if self._closed.is_set() or self._queued_checks >= WAITING_MAX:
                return False
            try:
                self.start()
            except RuntimeError as error:  # The system is out of threads. The next request retries.
                self._warnings.warning(f"the node cannot decide locally: {error}", "decide")
                return False
            for job in jobs:
                self._queued_checks += _checks_in(job)
                self._queue(job)
            return True

    def _queue(self, job: CheckList | _MergeFirst | _Batch) -> None:
        self._jobs.put(job)
        self.wake()

    # --- on the background thread

    def _step(self) -> float:
        lists, has_merge_failed = self._take_jobs()
        if late := [each for each in self._awaited_merges if each.end <= time.monotonic()]:
            text = "the cluster did not merge this node's local records in time"
            self._resume_checks(late, Unavailable(text, subject=NAME))
        added = self._decide(lists) if lists else 0
        if not self._is_merging and (self._awaited_merges or not (lists or has_merge_failed)):
            self._merge()
        else:
            self._remove_expired(2 * added)
        return self._idle_seconds() if self._jobs.empty() else 0.0

    def _finish(self) -> None:
        while not self._jobs.empty():
            lists, _ = self._take_jobs()
            if lists:
                self._decide(lists)
        self._resume_checks(self._awaited_merges, Unavailable("the node is closed", subject=self._host.name))

    def _take_jobs(self) -> tuple[list[CheckList], bool]:
        """Dequeue jobs until they add up to `GROUP` checks. Return the lists to decide, and whether a merge failed."""
        lists: list[CheckList] = []
        checks = 0
        has_merge_failed = False
        while checks < GROUP and not self._jobs.empty():
            job = self._jobs.get()
            if isinstance(job, _Batch):
                has_merge_failed = self._on_merge_result(job)
                continue
            with self._lock:
                self._queued_checks -= _checks_in(job)
            if isinstance(job, CheckList):
                lists.append(job)
                checks += job.size
            else:
                self._prioritize_merge(job)
        return lists, has_merge_failed

    def _idle_seconds(self) -> float:
        if self._awaited_merges:
            left = min(each.end for each in self._awaited_merges) - time.monotonic()
            return max(0.0, min(left, WANTED_SECONDS))
        unmerged = any(table.may_have_rows for table in self._tables.values())
        return RETRY_SECONDS if unmerged and not self._is_merging else UNTIL_WOKEN

    def _prioritize_merge(self, job: _MergeFirst) -> None:
        try:
            if job.key in self._records.keys:
                self._awaited_merges.append(job)
                return
        except STORE_ERRORS as error:
            # The cluster decides without the node's record, which is merged later if it can be read.
            self._warnings.warning(f"the node's local records cannot be read: {error}", "read")
        job.on_merged(None)

    def _decide(self, jobs: list[CheckList]) -> int:
        """Decide lists of checks, write their records, and then answer. Return the number of new records."""
        answers: list[Sequence[LocalOutcome] | SettingsRevision] = [[None] * job.size for job in jobs]
        added = 0
        try:
            lists = [list(map(job.make_request, range(job.size))) for job in jobs]
            group = _Group(self._look_up(list(chain.from_iterable(lists))))
            decided = [self._decide_list(requests, group) for requests in lists]
            before = len(self._records.keys)
            self._write({self._records: group.records, self._clients: group.clients, self._aliases: group.aliases})
            added = len(self._records.keys) - before
            answers = decided
            for name, outcome in group.outcomes.items():
                self._recent_outcomes[name] = outcome
                if len(self._recent_outcomes) > REPEATED_MAX:
                    self._recent_outcomes.popitem(last=False)
        # The last two errors come from a corrupt row in the cluster's tables.
        except (RaftclusterError, ValueError, cut_short) as error:
            self._warnings.warning(f"the node cannot decide locally: {error}", "decide")
        finally:
            for job, answer in zip(jobs, answers, strict=True):
                job.on_decided(answer)
        return added

    def _look_up(self, requests: list[CheckRequest]) -> Applied:
        """Read the clock, the settings and all records relevant to `requests`. Correct any guessed times first."""
        for request in requests:
            self.find_allowed_network(request)
        own = {each: self.find(each) for each in requests}

        def read(tables: ReadTables, cluster_time: int) -> tuple[ClockReading, Applied]:
            reading = self._clock.read(cluster_time)
            return reading, Applied(own, tables, reading.now)

        self._time, applied = self._host.query(NAME, read)
        if self._time.correction is None:
            return applied
        self._write(self._corrected(self._time.correction))
        return self._look_up(requests)

    def _corrected(self, correction: Correction) -> _Changes:
        """Return the rows that contain guessed times, converted to cluster time."""
        if not correction.shift:
            return {}
        log.info(
            "shifting the times of this node's local records by %+d s to match cluster time", correction.shift // 1000
        )
        records = self._records.changed_by(correction.of_record)
        aliases = self._aliases.changed_by(lambda alias: alias._replace(expires=records.get(alias.key, alias).expires))
        clients = self._clients.changed_by(correction.of_client)
        return {self._records: records, self._clients: clients, self._aliases: aliases}

    def _write(self, changes: _Changes) -> None:
        """Store values of several tables in one write."""
        rows = {table.prefix + key: value.pack() for table, values in changes.items() for key, value in values.items()}
        if rows or self._time.correction is not None:
            self._clock.write(self._rows, self._time, rows)
        for table, values in changes.items():
            table.keys.update(dict.fromkeys(values))

    def _decide_list(self, requests: list[CheckRequest], group: _Group) -> Sequence[LocalOutcome] | SettingsRevision:
        if requests[0].current.revision < group.applied.current.revision:
            return group.applied.current
        return [self._decide_one(request, group) for request in requests]

    def _decide_one(self, request: CheckRequest, group: _Group) -> LocalOutcome:
        key = request.key
        outcome = group.outcomes.get(request.name) or self._recent_outcomes.get(request.name)
        if outcome is not None:
            return outcome
        if self._serve_client(request, group):
            outcome = CheckOutcome(check.SERVED, True, 0, 0, 0)
        elif key not in group.records and not self._records.has_room(key, KEPT_MAX - len(group.records)):
            return None
        else:
            outcome = self._decide_triplet(request, group)
        if request.name is not None:
            group.outcomes[request.name] = outcome
        return outcome

    def _decide_triplet(self, request: CheckRequest, group: _Group) -> CheckOutcome:
        key = request.key
        now = group.applied.now
        current = request.current
        began, record = group.records[key] if key in group.records else group.applied.records[key]
        standing = standing_of(record, group.applied.related[request], now, request.waits)
        if standing.outcome(standing.passed) == check.ANSWER:
            return CheckOutcome(check.ANSWER, True, 0, 0, 0)
        if standing.kind and not standing.passed:
            began = min(began, standing.first)  # Otherwise the merge would restart the wait.
        standing.decide(not request.sender)
        passed = standing.passed
        counters = count_attempt(record.pack_counters() if record else b"", self._label, passed, False)
        last = max(now, standing.first)
        if passed and not current.replicate:
            began = now  # The record has been checked against all tombstones so far, and its wait is over.
        nodes = tuple(NODE.iter_unpack(counters))
        group.records[key] = LocalRecord(
            began, Record(standing.first, last, max(standing.expires, last), passed, nodes, request.triplet)
        )
        for alias in earned(request.aliases, passed):
            if self._aliases.has_room(alias, KEPT_MAX):
                group.aliases[alias] = LocalAlias(standing.expires, key)
        if passed and not standing.before and current.counts_clients:
            self._count_client(request, group)
        return CheckOutcome(standing.outcome(passed), standing.before, standing.first, standing.left, standing.delayed)

    def _serve_client(self, request: CheckRequest, group: _Group) -> bool:
        """Return True if the client is auto-allowed. Its mail is counted locally only while `replicate` is off."""
        current = request.current
        now = group.applied.now
        if not request.may_be_allowed or not current.auto_allow:
            return False
        key = client_key(request.network)
        since, client = group.client(key)
        if client is None or not client.is_allowed(now, current.auto_allow):
            return False
        if current.counts_clients and self._clients.has_room(key, CLIENTS_MAX):
            group.clients[key] = client.count_served(now, current.waits.life)._replace(sequence=since)
        return True

    def _count_client(self, request: CheckRequest, group: _Group) -> None:
        """Count the first pass of a triplet for its client."""
        key = client_key(request.network)
        current = request.current
        if self._clients.has_room(key, CLIENTS_MAX):
            since, known = group.client(key)
            network = b"" if current.settings.privacy else request.network
            client = count_pass(known, network, group.applied.now, current.waits.life)
            if client is not None:
                group.clients[key] = client._replace(sequence=since)

    def _merge(self) -> None:
        """Submit one batch to the cluster, if `replicate` is on: records first, then clients, then aliases.

        The result comes back as a job for this thread.
        """
        try:
            if not self._look_up([]).current.replicate:
                self._resume_checks(self._awaited_merges, None)  # The check is resubmitted, and decided locally.
                self._remove_expired(CLEAN_ROWS)
                return
            if self._time.is_guess:  # A quorum that returned right now would store the guessed times.
                return
            batch = self._next_batch()
        except STORE_ERRORS as error:
            self._warnings.warning(f"the node's local records cannot be read: {error}", "read")
            self._resume_checks(self._awaited_merges, error)
            return
        if batch is not None:
            try:
                self._host.submit(NAME, batch.command, lambda _, error: self._queue(batch._replace(error=error)))
            except STORE_ERRORS as error:  # The node has stopped permanently.
                self._queue(batch._replace(error=error))
            self._is_merging = True

    def _next_batch(self) -> _Batch | None:
        for verb, table in self._tables.items():
            first = [each.key for each in self._awaited_merges] if table is self._records else []
            rows = {}
            items = []
            size = 0
            for key, row, value in table.read(dict.fromkeys(chain(first, islice(table.keys, ROWS_MAX)))):
                rows[key] = row
                items.append([key, *_merged_form(value, row)])
                size += len(row)
                if len(rows) == ROWS_MAX or size >= BATCH_BYTES:
                    break
            if rows:
                return _Batch(table, rows, [verb, items])
        return None

    def _on_merge_result(self, job: _Batch) -> bool:
        """Delete the merged rows, and resume the checks that were waiting for them. Return True if the merge failed."""
        table, rows, _, error = job
        self._is_merging = False
        if isinstance(error, Rejected):  # A retry would be rejected too.
            log.error("the cluster rejected a batch of this node's local records; dropping it: %s", error)
            error = None
        if error is None:
            try:
                table.remove(rows)
            except STORE_ERRORS as failure:  # The rows will be merged again, which is idempotent.
                self._warnings.warning(f"merged local records cannot be deleted: {failure}", "remove")
            else:
                if table is self._records and not table.keys:
                    log.info("this node's local records have been merged")
        if table is self._records:
            self._resume_checks([each for each in self._awaited_merges if each.key in rows], error)
        return error is not None

    def _resume_checks(self, jobs: list[_MergeFirst], error: RaftclusterError | None) -> None:
        ended = set(jobs)
        self._awaited_merges = [each for each in self._awaited_merges if each not in ended]
        for each in jobs:
            each.on_merged(error)

    def _remove_expired(self, most: int) -> None:
        if not most or self._is_merging:
            return
        now = self._time.certain

        def has_living_record(alias: LocalAlias) -> bool:
            # A pass prolongs the record, but writes only the aliases that it knows. It has no SPF lookup, for example.
            record = self._records.find(alias.key)
            return record is not None and now < record.expires

        try:
            self._records.remove_expired(now, most)
            self._clients.remove_expired(now, most)
            self._aliases.remove_expired(now, most, has_living_record)
        except STORE_ERRORS as error:
            self._warnings.warning(f"the node's local records cannot be read: {error}", "read")


def _checks_in(job: CheckList | _MergeFirst) -> int:
    return job.size if isinstance(job, CheckList) else 1


def _merged_form(value: LocalRecord | ClientRecord | LocalAlias, row: bytes) -> list[Value]:
    if isinstance(value, LocalRecord):
        return [value.began, value.record.pack()]
    return [value.key if isinstance(value, LocalAlias) else row]


class _Group:
    """The write buffer for one group commit: the rows and outcomes of checks that are not on disk yet."""

    def __init__(self, applied: Applied) -> None:
        self.applied = applied
        self.records: dict[bytes, LocalRecord] = {}
        self.clients: dict[bytes, ClientRecord] = {}
        self.aliases: dict[bytes, LocalAlias] = {}
        self.outcomes: dict[Hashable, CheckOutcome] = {}
        """The outcomes of the group's checks, by `CheckRequest.name`."""

    def client(self, key: bytes) -> tuple[int, ClientRecord | None]:
        """Return the time at which the node started counting the client locally, and the client's record."""
        if key in self.clients:
            return self.clients[key].sequence, self.clients[key]
        return self.applied.clients.get(key, (self.applied.now, None))
