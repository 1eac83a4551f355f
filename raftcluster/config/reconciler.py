"""Calls the functions with which a program applies the configuration on this node, and reports their progress.

A function gets all values below its prefix that apply on this node, at the start and after each change. It may get the
same values again. If it raises, all nodes see the error as the reason why this node trails, and the function is called
again at growing intervals.
"""

from __future__ import annotations

import logging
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
from raftcluster.internal.background import Background
from raftcluster.internal.host import Host
from raftcluster.internal.jobs import Job
from raftcluster.internal.supervision import Supervision
from raftcluster.machine import ReadTables

CONFIG_CATCH_UP_SECONDS: Final = 5.0
"""`config.apply` waits this long for a quorum, which is enough for several elections."""


log = logging.getLogger("raftcluster.config")

Apply = Callable[[Mapping[str, Value], int], None]
"""Receives the values by key, and the revision."""
RETRY_SECONDS: Final = 0.5
RETRY_MOST_SECONDS: Final = 60.0
PROBLEM_LENGTH: Final = 500


Versions = Mapping[str, int]
"""The stored keys that apply on a node, overrides or the cluster's, with their revisions."""


class PrefixValues(NamedTuple):
    """The values below a prefix at one revision."""

    versions: Versions
    values: Mapping[str, Value]
    revision: int


ReadChanged = Callable[[str, Versions | None], PrefixValues]


def read_changed(host: Host, prefix: str, known: Versions | None, is_visible: KeyFilter = any_key) -> PrefixValues:
    """Return the values below `prefix` that apply on this node, unless their versions are the `known` ones."""

    def read(tables: ReadTables, now: int) -> PrefixValues:
        effective = {key: at for key, at in read_effective(tables, prefix, host.name).items() if is_visible(key)}
        versions = dict(effective.values())
        entries = {} if versions == known else {key: read_entry(tables, at) for key, (at, _) in effective.items()}
        values = {key: entry.value for key, entry in entries.items() if entry}
        return PrefixValues(versions, values, read_revision(tables))

    return host.query(NAME, read)


def report(host: Host, revision: int, problem: str) -> None:
    """Tell all nodes how far this one has applied the configuration."""
    host.propose(NAME, ["report", host.id, host.name, revision, problem])


class _Target:
    """A registered function and its progress."""

    def __init__(self, prefix: str, apply: Apply, every: float, needs_quorum: bool) -> None:
        self._prefix = prefix
        self._apply = apply
        self._every = every
        self.needs_quorum = needs_quorum
        self.due = math.inf
        """The time (time.monotonic) of the next call without a change."""
        self.revision = 0
        self.problem = ""
        self._applied: Versions | None = None
        """The versions that were applied last."""

    def update(self, read: ReadChanged) -> None:
        """Call the function, if its values have changed or it is due."""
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
            # The name of a file may be no valid text.
            self.problem = text.encode("utf-8", "backslashreplace").decode()[:PROBLEM_LENGTH]
            log.warning("revision %d of the configuration is not applied: %s", revision, self.problem)
        else:
            self._applied = versions
            self.revision = revision
            self.problem = ""


class ConfigReconciler(Background):
    """Calls a process's registered functions on one thread, which begins with the first of them.

    Any thread may use it.
    """

    def __init__(
        self, name: str, read: ReadChanged, report: Callable[[int, str], None], confirm: Callable[[], object]
    ) -> None:
        """`confirm` is a linearizable read."""
        super().__init__(f"config-{name}")
        self._read = read
        self._report = report
        self._confirm = confirm
        self._lock = threading.Lock()
        self._targets: list[_Target] = []
        self._has_waited_for_quorum = False
        self._failures = 0
        """This many steps in a row have left something to apply or to report."""
        self._reported: tuple[int, str] | None = None
        self._is_confirmed = False
        self._has_read = False
        """True once the node has answered a read of the values."""
        self._job = Job(Supervision.current().jobs, "the configuration is not applied")
        self._progress_of_workers: Callable[[], tuple[int, str]] = lambda: (0, "")

    def add(self, prefix: str, apply: Apply, lifetime: float | None = None, *, needs_quorum: bool = False) -> None:
        """See `Config.apply`."""
        check_not_async("apply", apply)
        if lifetime is not None and not 0 < lifetime < threading.TIMEOUT_MAX:
            raise invalid("lifetime", lifetime, "give seconds, more than 0")
        with self._lock:
            self.start()
            self._targets.append(_Target(prefix, apply, lifetime or math.inf, needs_quorum))
        self._wake.set()

    def report_for_workers(self, progress: Callable[[], tuple[int, str]]) -> None:
        """Report the revision and the problem that `progress` returns, unless this process has functions of its own."""
        self._progress_of_workers = progress
        self.start()
        self._wake.set()

    def problems(self) -> list[str]:
        """Return the errors of the functions whose last call has failed."""
        return [each.problem for each in list(self._targets) if each.problem]

    def _step(self) -> float:
        if not self._has_waited_for_quorum:
            self._catch_up()
            self._has_waited_for_quorum = True
            return 0.0
        self._failures = 0 if self._reconcile() else self._failures + 1
        if self._targets and not self._has_read:  # The functions have not failed, but wait for the node's first data.
            self._failures = min(self._failures, 1)
        pauses = [each.due - time.monotonic() for each in list(self._targets)]
        if self._failures:
            pauses.append(min(RETRY_MOST_SECONDS, RETRY_SECONDS * 2 ** min(self._failures, 16)))
        return max(min(pauses, default=math.inf), RETRY_SECONDS)

    def _catch_up(self) -> None:
        """Wait for a quorum, but not for long.

        Until a node that has just started hears from a quorum, it has only the values of its last checkpoint.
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
        """Update and report; True when everything is applied and reported."""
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
