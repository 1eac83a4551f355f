"""The reconciler that runs an application's `config.apply` callbacks on this node, and reports their progress.

A callback receives all values below its prefix that are in effect on this node, initially and after each change. It may
receive the same values again. If it raises, all nodes see the error as the reason why this node is lagging, and the
callback is retried with increasing backoff. A callback that hangs is reported likewise, by a watchdog thread.
"""

# Only `report` uses it, which runs in the node.
__lazy_modules__ = ["raftcluster.config.machine"]

import math
import os
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config.machine import NAME
from raftcluster.config.prefix_copy import PrefixCopy, ReadUpdate
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_not_async, invalid
from raftcluster.internal.closing import Closing
from raftcluster.internal.concurrency import jobs
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision, allowing_sigpipe
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.waiting.flags import Flag

CONFIG_CATCH_UP_SECONDS: Final = 5.0
"""How long the reconciler waits for a quorum before it first runs the callbacks. Enough for several elections."""


log = get_queued_logger("raftcluster.config")

Apply = Callable[[Mapping[str, Value], int], None]
"""A callback that receives the values by key, and the revision."""
RETRY_SECONDS: Final = 0.5
RETRY_MOST_SECONDS: Final = 60.0
REPORT_SECONDS: Final = 0.5
"""Minimum interval between a node's reports while only other keys change. Each report is an entry in the log."""
PROBLEM_LENGTH: Final = 500
WATCHDOG_SECONDS: Final = 5.0
"""Interval at which the watchdog checks for a hung callback, and repeats its report."""


def report(host: Host, revision: int, problem: str) -> None:
    """Publish to all nodes which revision this node has applied, and any problem."""
    host.propose(NAME, ["report", host.id, host.name, revision, problem])


class ConfigCallback(Closing):
    """The handle returned by `config.apply`. Close it or leave its `with` block to stop the callbacks. Thread-safe."""

    def __init__(self, remove: Callable[[], None]) -> None:
        self._remove: Callable[[], None] | None = remove
        self._pid = os.getpid()

    def close(self) -> None:
        """Stop the callbacks, and wait up to 2 s for a running one to finish.

        May be called from the callback itself. Idempotent.
        """
        remove = self._remove
        if remove is not None and self._pid == os.getpid():  # After a fork, the callback stays with the parent.
            remove()
        self._remove = None  # A closed handle must not keep the worker and its connection alive.


class _Target:
    """A registered callback and its progress."""

    def __init__(self, prefix: str, apply: Apply, every: float, needs_quorum: bool, is_watched: bool) -> None:
        self.prefix = prefix
        self._apply = apply
        self._every = every
        self.needs_quorum = needs_quorum
        self.is_watched = is_watched
        """Whether a long call is reported as a hang."""
        self.due = math.inf
        """Monotonic time at which the callback is called again even without a change."""
        self.revision = 0
        self.problem = ""
        self._copy = PrefixCopy()
        self._read_revision = 0
        self._is_applied = False

    def refresh(self, read: ReadUpdate) -> bool:
        """Bring the values up to date, and return whether they have changed."""
        if time.monotonic() >= self.due:
            self._is_applied = False
            self.due = math.inf
        update = read(self.prefix, self._copy)
        self._read_revision = update.position.revision
        if has_changed := self._copy.merge(update):
            self._is_applied = False
        return has_changed

    def run(self) -> None:
        """Run the callback, unless it has applied the values of the last `refresh`."""
        try:
            if not self._is_applied:
                self.due = time.monotonic() + self._every
                self._apply(self._copy.values(), self._read_revision)
        except Exception as error:  # noqa: BLE001 - the embedding program's error is reported to the cluster
            text = f"{self.prefix}: {type(error).__name__}: {error}"
            # The message may contain a file name that is not valid Unicode.
            self.problem = text.encode("utf-8", "backslashreplace").decode()[:PROBLEM_LENGTH]
            log.warning("revision %d of the configuration is not applied: %s", self._read_revision, self.problem)
        else:
            self._is_applied = True
            self.revision = self._read_revision
            self.problem = ""


class _RunningCall(NamedTuple):
    target: _Target
    hung_at: float
    """Monotonic time from which the call counts as hung."""
    finished: Flag


class _Watchdog(Background):
    """Reports on behalf of the reconciler's thread while that is stuck in a callback."""

    def __init__(self, hang: Callable[[], str], publish: Callable[[], None], on_exit: Callable[[], None]) -> None:
        super().__init__("apply-watchdog", first_pause=WATCHDOG_SECONDS, close_seconds=limits.CALL_SECONDS)
        self._hang = hang
        self._publish = publish
        self._on_exit = on_exit
        self._logged = ""

    def stop(self) -> None:
        """Make the thread exit, without waiting for it."""
        self._closed.set()
        self.wake()

    def _step(self) -> float:
        if problem := self._hang():
            with suppress(RaftclusterError):  # The next step reports it again.
                self._publish()
            if problem != self._logged:
                log.warning("the configuration is not applied: %s", problem)
        self._logged = problem
        return WATCHDOG_SECONDS

    def _finish(self) -> None:
        self._on_exit()


class ConfigReconciler(Background):
    """Runs a process's `apply` callbacks on one thread. Thread-safe.

    The thread starts when the first callback is registered, or when a worker first reports its progress.
    """

    def __init__(
        self,
        name: str,
        read: ReadUpdate,
        report: Callable[[int, str], None],
        confirm: Callable[[], object],
        report_seconds: float = 0.0,
    ) -> None:
        """Create the reconciler. `confirm` makes a linearizable read, to check that there is a quorum.

        After a report, the next one may wait for `report_seconds`, unless a callback has got new values or the problem
        has changed.
        """
        super().__init__(f"config-{name}")
        self._read = read
        self._report = report
        self._confirm = confirm
        self._lock = threading.Lock()
        self._targets: list[_Target] = []
        self._running: _RunningCall | None = None
        self._watchdog = _Watchdog(self._hang, self._report_hang, self._withdraw)
        # Keeps the watchdog's report of a hang from overtaking the report that the hang has ended.
        self._report_lock = threading.Lock()
        self._has_waited_for_quorum = False
        # Consecutive steps that left something to apply or report.
        self._failures = 0
        self._reported: tuple[int, str] | None = None
        # Whether the last attempt to report failed. It may still have taken effect.
        self._is_report_in_doubt = False
        self._report_seconds = report_seconds
        self._reported_at = -math.inf
        self._is_report_postponed = False
        self._is_confirmed = False
        # Whether the node has answered a read of the values yet.
        self._has_read = False
        self._job = Job(Supervision.current().jobs, "the configuration is not applied")
        self._progress_of_workers: Callable[[], tuple[int, str]] = lambda: (0, "")

    def add(
        self,
        prefix: str,
        apply: Apply,
        lifetime: float | None = None,
        *,
        needs_quorum: bool = False,
        is_watched: bool = True,
    ) -> ConfigCallback:
        """Register a callback for the values below `prefix`. See `Config.apply`."""
        check_not_async("apply", apply)
        if lifetime is not None and not 0 < lifetime < threading.TIMEOUT_MAX:
            raise invalid("lifetime", lifetime, "give seconds, more than 0")
        target = _Target(prefix, allowing_sigpipe()(apply), lifetime or math.inf, needs_quorum, is_watched)
        with self._lock:
            self.start()
            if is_watched:
                self._watchdog.start()
            self._targets.append(target)
        self._wake.set()
        return ConfigCallback(lambda: self._remove(target))

    def close(self) -> None:
        """Stop the callbacks, and wait for a running one, unless its handle has been closed. Idempotent."""
        with self._lock:
            self._closed.set()
            running = self._running
            is_abandoned = running is not None and running.target not in self._targets
        if not is_abandoned:
            super().close()  # Meanwhile, the watchdog logs a callback that hangs.
        self._watchdog.close()

    def report_for_workers(self, progress: Callable[[], tuple[int, str]]) -> None:
        """Publish the progress of the node's workers, if this process has no callbacks of its own.

        `progress` returns the revision that the workers have applied, and their problem.
        """
        self._progress_of_workers = progress
        self.start()
        self._wake.set()

    def problems(self) -> list[str]:
        """Return the description of a hung callback, and the errors of the callbacks whose last call failed."""
        return list(filter(None, [self._hang(), *(each.problem for each in list(self._targets))]))

    def _hang(self) -> str:
        running = self._running
        if running is None or not running.target.is_watched or time.monotonic() < running.hung_at:
            return ""
        return f"{running.target.prefix}: the callback has not returned for {jobs.HANG_SECONDS:g} s"

    def _remove(self, target: _Target) -> None:
        with self._lock:
            self._targets = [each for each in self._targets if each is not target]
            running = self._running
            if not self._targets:
                self._on_last_removed()
        self._wake.set()
        if running is not None and running.target is target and threading.current_thread() is not self._thread:
            running.finished.wait(limits.CALL_SECONDS)

    def _stop(self) -> None:
        self._closed.set()
        self._wake.set()
        self._watchdog.stop()

    def _on_last_removed(self) -> None:
        """React to the removal of the last callback, with the lock held. A node goes on reporting for its workers."""

    def _withdraw(self) -> None:
        """Take back the reported problems after a stop, on the watchdog's thread. A node's last report stays."""

    def _run_callback(self, target: _Target) -> None:
        running = _RunningCall(target, time.monotonic() + jobs.HANG_SECONDS, Flag())
        with self._lock:
            if target not in self._targets or self._closed.is_set():
                return
            self._running = running
        try:
            target.run()
        finally:
            self._running = None
            running.finished.set()

    def _progress(self) -> tuple[int, str]:
        """Return the revision that all callbacks have applied, and the first problem."""
        problem = next(iter(self.problems()), "")
        if targets := list(self._targets):
            return min(each.revision for each in targets), problem
        revision, workers_problem = self._progress_of_workers()
        if not workers_problem and self._reported is not None:  # Closing a callback does not undo what it applied.
            revision = max(revision, self._reported[0])
        return revision, problem or workers_problem

    def _report_hang(self) -> None:
        self._publish()

    def _publish(self) -> None:
        """Report the progress, if it differs from the last report."""
        with self._report_lock:
            progress = self._progress()
            if progress != self._reported or self._is_report_in_doubt:
                self._is_report_in_doubt = True
                self._report(*progress)
                self._is_report_in_doubt = False
                self._reported = progress
                self._reported_at = time.monotonic()

    def _can_report_wait(self) -> bool:
        """Return whether a recent report lacks nothing but a newer revision."""
        revision, problem = self._progress()
        if self._reported is None or self._is_report_in_doubt:
            return False
        reported_revision, reported_problem = self._reported
        is_recent = time.monotonic() < self._reported_at + self._report_seconds
        return is_recent and revision > reported_revision and problem == reported_problem

    def _step(self) -> float:
        if not self._has_waited_for_quorum:
            self._catch_up()
            self._has_waited_for_quorum = True
            return 0.0
        self._failures = 0 if self._reconcile() else self._failures + 1
        if self._targets and not self._has_read:  # Not a failure: still waiting for the node's first data.
            self._failures = min(self._failures, 1)
        pauses = [each.due - time.monotonic() for each in list(self._targets)]
        if self._is_report_postponed:
            pauses.append(self._report_seconds)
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
        self._is_report_postponed = False
        try:
            ready = [each for each in targets if not each.needs_quorum or self._is_confirmed or self._has_quorum()]
            has_changed = False
            for each in ready:
                has_changed |= each.refresh(self._read)
                self._run_callback(each)
                self._has_read = True
            if ready != targets or self._closed.is_set():
                return False
            if any(each not in targets for each in list(self._targets)):
                return False  # A callback was just added, and the next step follows at once.
            self._is_report_postponed = not has_changed and self._can_report_wait()
            if not self._is_report_postponed:
                self._publish()
        except (Unavailable, OutcomeUnknown) as error:
            log.debug("the progress of the configuration will be reported later: %s", error)
            return False
        except RaftclusterError as error:  # The node has stopped, or cannot read the values.
            log.info("the progress of the configuration cannot be reported: %s", error)
            self._job.note_failure(error)
            return False
        self._job.note_success()
        return not self._progress()[1]
