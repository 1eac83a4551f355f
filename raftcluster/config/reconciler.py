"""The reconciler that runs an application's `config.apply` callbacks on this node, and reports their progress.

A callback receives all values below its prefix that are in effect on this node, initially and after each change. It may
receive the same values again. If it raises, all nodes see the error as the reason why this node is lagging, and the
callback is retried with increasing backoff.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config.machine import NAME, read_effective, read_entry, read_revision
from raftcluster.config.rules import KeyFilter, any_key
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_not_async, invalid
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.machine import ReadTables

CONFIG_CATCH_UP_SECONDS: Final = 5.0
"""How long the reconciler waits for a quorum before it first runs the callbacks. Enough for several elections."""


log = get_logger("raftcluster.config")

Apply = Callable[[Mapping[str, Value], int], None]
"""A callback that receives the values by key, and the revision."""
RETRY_SECONDS: Final = 0.5
RETRY_MOST_SECONDS: Final = 60.0
PROBLEM_LENGTH: Final = 500


Versions = Mapping[str, int]
"""The revision of each stored key that is in effect on a node.

A stored key is either the node's override or the cluster-wide key.
"""


class PrefixValues(NamedTuple):
    """The values below a prefix at one revision."""

    versions: Versions
    values: Mapping[str, Value]
    revision: int


ReadChanged = Callable[[str, Versions | None], PrefixValues]


def read_changed(host: Host, prefix: str, known: Versions | None, is_visible: KeyFilter = any_key) -> PrefixValues:
    """Return the values below `prefix` that are in effect on this node, along with their versions.

    If the versions equal `known`, the values are omitted.
    """

    def read(tables: ReadTables, now: int) -> PrefixValues:
        effective = {key: at for key, at in read_effective(tables, prefix, host.name).items() if is_visible(key)}
        versions = dict(effective.values())
        entries = {} if versions == known else {key: read_entry(tables, at) for key, (at, _) in effective.items()}
        values = {key: entry.value for key, entry in entries.items() if entry}
        return PrefixValues(versions, values, read_revision(tables))

    return host.query(NAME, read)


def report(host: Host, revision: int, problem: str) -> None:
    """Publish to all nodes which revision this node has applied, and any problem."""
    host.propose(NAME, ["report", host.id, host.name, revision, problem])


class _Target:
    """A registered callback and its progress."""

    def __init__(self, prefix: str, apply: Apply, every: float, needs_quorum: bool) -> None:
        self._prefix = prefix
        self._apply = apply
        self._every = every
        self.needs_quorum = needs_quorum
        self.due = math.inf
        """Monotonic time at which the callback is called again even without a change."""
        self.revision = 0
        self.problem = ""
        # The versions that were last applied.
        self._applied: Versions | None = None

    def update(self, read: ReadChanged) -> None:
        """Run the callback if its values have changed or it is due."""
        if time.monotonic() >= self.due:
            self._applied = None
            self.due = math.inf
        versions, values, revision = read(self._prefix, self._applied)
        try:
            if versions != self._applied:
                self._applied = None
                self.due = time.monotonic() + self._every
                self._apply(values, revision)
        except Exception as error:  # noqa: BLE001 - the embedding program's error is reported to the cluster
            text = f"{self._prefix}: {type(error).__name__}: {error}"
            # The message may contain a file name that is not valid Unicode.
            self.problem = text.encode("utf-8", "backslashreplace").decode()[:PROBLEM_LENGTH]
            log.warning("revision %d of the configuration is not applied: %s", revision, self.problem)
        else:
            self._applied = versions
            self.revision = revision
            self.problem = ""


class ConfigReconciler(Background):
    """Runs a process's `apply` callbacks on one thread. Thread-safe.

    The thread starts when the first callback is registered, or when a worker first reports its progress.
    """

    def __init__(
        self, name: str, read: ReadChanged, report: Callable[[int, str], None], confirm: Callable[[], object]
    ) -> None:
        """Create the reconciler. `confirm` makes a linearizable read, to check that there is a quorum."""
        super().__init__(f"config-{name}")
        self._read = read
        self._report = report
        self._confirm = confirm
        self._lock = threading.Lock()
        self._targets: list[_Target] = []
        self._has_waited_for_quorum = False
        # Consecutive steps that left something to apply or report.
        self._failures = 0
        self._reported: tuple[int, str] | None = None
        self._is_confirmed = False
        # Whether the node has answered a read of the values yet.
        self._has_read = False
        self._job = Job(Supervision.current().jobs, "the configuration is not applied")
        self._progress_of_workers: Callable[[], tuple[int, str]] = lambda: (0, "")

    def add(self, prefix: str, apply: Apply, lifetime: float | None = None, *, needs_quorum: bool = False) -> None:
        """Register a callback for the values below `prefix`. See `Config.apply`."""
        check_not_async("apply", apply)
        if lifetime is not None and not 0 < lifetime < threading.TIMEOUT_MAX:
            raise invalid("lifetime", lifetime, "give seconds, more than 0")
        with self._lock:
            self.start()
            self._targets.append(_Target(prefix, apply, lifetime or math.inf, needs_quorum))
        self._wake.set()

    def report_for_workers(self, progress: Callable[[], tuple[int, str]]) -> None:
        """Publish the progress of the node's workers, if this process has no callbacks of its own.

        `progress` returns the revision that the workers have applied, and their problem.
        """
        self._progress_of_workers = progress
        self.start()
        self._wake.set()

    def problems(self) -> list[str]:
        """Return the errors of the callbacks whose last call failed."""
        return [each.problem for each in list(self._targets) if each.problem]

    def _step(self) -> float:
        if not self._has_waited_for_quorum:
            self._catch_up()
            self._has_waited_for_quorum = True
            return 0.0
        self._failures = 0 if self._reconcile() else self._failures + 1
        if self._targets and not self._has_read:  # Not a failure: still waiting for the node's first data.
            self._failures = min(self._failures, 1)
        pauses = [each.due - time.monotonic() for each in list(self._targets)]
        if self._failures:
            pauses.append(min(RETRY_MOST_SECONDS, RETRY_SECONDS * 2 ** min(self._failures, 16)))
        return max(min(pauses, default=math.inf), RETRY_SECONDS)

    def _catch_up(self) -> None:
        """Wait up to `CONFIG_CATCH_UP_SECONDS` for a quorum.

        Until a freshly started node hears from a quorum, it has only the values from its last checkpoint.
        """
        end = time.monotonic() + CONFIG_CATCH_UP_SECONDS
        while time.monotonic() < end:
            if self._has_quorum() or self._closed.wait(limits.HEARTBEAT_SECONDS):
                return

    def _has_quorum(self) -> bool:
        with suppress(RaftclusterError):
            self._confirm()
            self._is_confirmed = True
            return True
        return False

    def _reconcile(self) -> bool:
        """Run the callbacks that need it and report progress. Return True if everything is applied and reported."""
        with self._lock:
            targets = list(self._targets)
        try:
            ready = [each for each in targets if not each.needs_quorum or self._is_confirmed or self._has_quorum()]
            for each in ready:
                each.update(self._read)
                self._has_read = True
            if ready != targets:
                return False
            if targets:
                revision = min(each.revision for each in targets)
                problem = next((each.problem for each in targets if each.problem), "")
            else:
                revision, problem = self._progress_of_workers()
            if (revision, problem) != self._reported:
                self._report(revision, problem)
                self._reported = revision, problem
        except (Unavailable, OutcomeUnknown) as error:
            log.debug("the progress of the configuration will be reported later: %s", error)
            return False
        except RaftclusterError as error:  # The node has stopped, or cannot read the values.
            log.info("the progress of the configuration cannot be reported: %s", error)
            self._job.note_failure(error)
            return False
        self._job.note_success()
        return not problem
