"""Health monitoring of a node's jobs by their outcomes: a job that keeps failing or hangs raises an alarm.

A job is one of the node's duties, such as deciding checks or writing a log. It only reports how its attempts end and
when its steps make progress, so the alarm does not depend on knowing the cause. An idle job raises no alarm.

Only a success clears a failure alarm, and that alarm may keep all traffic away from the node. A job that can fail must
therefore either retry on its own or have a *probe*: a trial run without a client, which the alarm monitor repeats after
a failure.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raftcluster.errors import RaftclusterError

FAILURES: Final = 3
"""Consecutive failures after which a job counts as failing, once the first of them is `FAILING_SECONDS` old."""
FAILING_SECONDS: Final = 5.0
"""Grace period for a job to succeed again, because one brief fault can fail several attempts at the same time."""
HANG_SECONDS: Final = 30.0
"""Time without progress after which a step counts as hung."""
PROBE_SECONDS: Final = 1.0
"""Interval between the probes of a failing job."""
QUIET_SECONDS: Final = 60.0
"""Minimum time since a job's last failure before a successful probe may clear the alarm.

This applies only if no probe has reproduced the failure. The probe may then be blind to the fault, and must not mask it
while real attempts keep failing.
"""


class JobFailed(Exception):
    """Raised by a job's probe when it knows the cause of a failure. The alarm quotes the exception's message."""


class Jobs:
    """The jobs of one node, and the clock against which they are monitored.

    The alarm monitor advances that clock, so it stands still while the machine is paused. It also stands still during
    an outage, which has its own alarm and fails the jobs that need the cluster. All methods but `advance` may be called
    from any thread.
    """

    def __init__(self) -> None:
        self.now = 0.0
        """Total seconds for which the node has been running without an outage."""
        self._jobs: dict[Job, None] = {}
        self._had_outage = False

    def add(self, job: Job) -> None:
        """Start monitoring `job`."""
        self._jobs[job] = None

    def remove(self, job: Job) -> None:
        """Stop monitoring `job`. Idempotent."""
        self._jobs.pop(job, None)

    def advance(self, seconds: float, *, has_outage: bool) -> None:
        """Record that the node has been running for `seconds` since the last call."""
        if has_outage or self._had_outage:
            for job in self._jobs.copy():
                job.excuse()
        else:
            self.now += seconds
        self._had_outage = has_outage

    def due_probes(self) -> list[Job]:
        """Return the jobs whose `run_probe` should be called now."""
        return [job for job in self._jobs.copy() if job.is_probe_due]

    def alarms(self) -> list[tuple[str, str]]:
        """Return the alarm code and text for each job that is failing or hung."""
        return [(job.code, text) for job in self._jobs.copy() if (text := job.problem)]


class Job:
    """Tracks the recent successes, failures and progress of one job, to decide whether it should raise an alarm.

    May be used from any thread. Only `run_probe` blocks.
    """

    def __init__(
        self,
        jobs: Jobs,
        effect: str,
        *,
        code: str = "background",
        remedy: str = "",
        patience: float = 0.0,
        probe: Callable[[], object] | None = None,
    ) -> None:
        """Add a job to `jobs`.

        Args:
            jobs: The jobs of the node.
            effect: The start of the alarm's text, such as "no backup is made".
            code: The code of the alarm.
            remedy: Advice to append to the alarm's text. Omit it if the alarm with that code has its own remedy.
            patience: Minimum number of seconds before an alarm is raised, for a job that is inherently slow.
            probe: Does as much of the job as possible without a client and without lasting effects, and raises an
                exception on failure. It may block. Required for a job that only fails on behalf of clients.
        """
        self.effect = effect
        self.code = code
        self._jobs = jobs
        self._remedy = remedy
        self._grace_seconds = patience
        self._probe = probe
        self._next_probe_at = 0.0
        self._is_reproduced = False  # Whether a probe has failed since the last success.
        self._is_cleared_by_probe = False
        self.failures = 0
        """Number of consecutive failed attempts."""
        self._first_failed_at = 0.0
        self._last_failed_at = 0.0
        self._cause = ""
        # For each thread that is in a step, the time when that step last made progress.
        self._steps: dict[int, float] = {}
        jobs.add(self)

    @property
    def problem(self) -> str:
        """The text of the alarm, or "" if the job is healthy."""
        now = self._jobs.now
        hang_seconds = max(HANG_SECONDS, self._grace_seconds)
        if now - min(self._steps.copy().values(), default=now) >= hang_seconds:
            cause = f"a step has not advanced for {hang_seconds:g} s"
        elif self._keeps_failing() and not self._is_cleared_by_probe:
            cause = self._cause
        else:
            return ""
        text = f"{self.effect}: {cause}"
        return f"{text} ({self._remedy})" if self._remedy else text

    @property
    def is_probe_due(self) -> bool:
        """True if the last attempt failed and it is time to run the probe."""
        is_failing = self.failures > 0 and not self._is_cleared_by_probe
        return is_failing and self._probe is not None and self._jobs.now >= self._next_probe_at

    def run_probe(self) -> None:
        """Run the probe and record its outcome. Unlike the other methods, this may block."""
        assert self._probe is not None
        self._next_probe_at = self._jobs.now + PROBE_SECONDS
        try:
            with self.step():
                self._probe()
        except Exception as error:  # noqa: BLE001 - The alarm names it, and the real attempt was logged.
            if self.failures:  # Otherwise a real attempt succeeded in the meantime, which is better evidence.
                self._is_reproduced = True
                self.note_failure(str(error) if isinstance(error, JobFailed) else error)
            return
        if self._is_reproduced:
            self.note_success()
        elif self._jobs.now - self._last_failed_at >= QUIET_SECONDS:
            # The failures stay on record, so that they add up to an alarm even if real attempts are minutes apart.
            self._is_cleared_by_probe = True

    @contextmanager
    def step(self) -> Iterator[None]:
        """Watch this thread for a hang during the block. A long step must call `note_progress` periodically."""
        thread = threading.get_ident()
        self._steps[thread] = self._jobs.now
        try:
            yield
        finally:
            del self._steps[thread]

    def note_progress(self) -> None:
        """Report that this thread's step has made progress. Outside a step, this does nothing."""
        thread = threading.get_ident()
        if thread in self._steps:
            self._steps[thread] = self._jobs.now

    def note_success(self) -> None:
        """Report that an attempt succeeded."""
        self.failures = 0
        self._is_reproduced = False

    def note_failure(self, cause: BaseException | str) -> None:
        """Report that an attempt failed through no fault of a client. The caller logs the details."""
        self._cause = cause if isinstance(cause, str) else f"the attempts keep failing with {_describe(cause)}"
        self._last_failed_at = self._jobs.now
        self._is_cleared_by_probe = False
        if not self.failures:
            self._first_failed_at = self._jobs.now
        self.failures += 1

    def excuse(self) -> None:
        """Forget failures that have not yet raised an alarm, because an outage explains them."""
        if not self._keeps_failing():
            self.note_success()

    def close(self) -> None:
        """Stop monitoring this job, which also clears its alarm."""
        self._jobs.remove(self)

    def _keeps_failing(self) -> bool:
        seconds = self._jobs.now - self._first_failed_at
        return self.failures >= FAILURES and seconds >= max(FAILING_SECONDS, self._grace_seconds)


def _describe(error: BaseException) -> str:
    """Name an error without its message, which may quote mail or a secret."""
    if isinstance(error, RaftclusterError):
        return f"the error {error.code}"
    if isinstance(error, OSError) and error.strerror:
        return f"the error {error.strerror!r}"
    return type(error).__name__
