"""Judges the jobs of a node by their outcomes: one that keeps failing, or whose step hangs, raises an alarm.

A job is something for which the node is run, such as deciding checks or writing a log. It only says how its attempts
end and when its steps advance, so the alarm needs no known cause. A job that has nothing to do raises none.

Only a success clears the alarm about failures, and that alarm may keep all traffic away from the node. So a job that
can fail either retries by itself, or has a *probe*: a trial run without a client, which the alarm monitor repeats after
a failure.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raftcluster.errors import RaftclusterError

FAILURES: Final = 3
"""A job keeps failing when this many attempts in a row have failed, and the first of them `FAILING_SECONDS` ago."""
FAILING_SECONDS: Final = 5.0
"""A job has this long to succeed again, because one short fault can end several attempts at once."""
HANG_SECONDS: Final = 30.0
"""A step hangs when it has not advanced for this long."""
PROBE_SECONDS: Final = 1.0
"""Interval between the probes of a failing job."""
QUIET_SECONDS: Final = 60.0
"""A probe that has not reproduced a failure counts as a success only after this long without another failure.

Such a probe may be blind to the fault, and must not hide it while real attempts keep failing.
"""


class JobFailed(Exception):
    """Raised by a probe that knows the cause of a failure. The alarm quotes its text."""


class Jobs:
    """The jobs of one node, and the clock by which they are judged.

    The alarm monitor moves that clock. So it stands still while the machine is paused, and also during an outage, which
    has an alarm of its own and lets every job fail. Any thread may use the other methods.
    """

    def __init__(self) -> None:
        self.now = 0.0
        """For this many seconds, the node has been running without an outage."""
        self._jobs: dict[Job, None] = {}
        self._had_outage = False

    def add(self, job: Job) -> None:
        """Judge this job from now on."""
        self._jobs[job] = None

    def remove(self, job: Job) -> None:
        """Undo `add`, if that is still needed."""
        self._jobs.pop(job, None)

    def advance(self, seconds: float, *, has_outage: bool) -> None:
        """Note that the node has been running for `seconds` since the last call."""
        if has_outage or self._had_outage:
            for job in self._jobs.copy():
                job.excuse()
        else:
            self.now += seconds
        self._had_outage = has_outage

    def due_probes(self) -> list[Job]:
        """Return the jobs whose `run_probe` should be called now."""
        return [job for job in self._jobs.copy() if job.is_probe_due]

    def troubles(self) -> list[tuple[str, str]]:
        """Return the code and the text of an alarm for each job that is not done."""
        return [(job.code, text) for job in self._jobs.copy() if (text := job.trouble)]


class Job:
    """The recent outcomes of one job. Any thread may use it, and no method waits."""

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
            effect: The alarm's text begins with this, such as "no backup is made".
            code: The code of the alarm.
            remedy: What to do, unless the alarm with that code has a remedy already.
            patience: No alarm comes sooner than after this many seconds, for a job that is slow by nature.
            probe: Does as much of the job as is possible without a client and without a lasting effect, and raises an
                exception if that fails. It may wait. A job that fails only on behalf of clients must have one.
        """
        self.effect = effect
        self.code = code
        self._jobs = jobs
        self._remedy = remedy
        self._patience = patience
        self._probe = probe
        self._next_probe_at = 0.0
        self._is_reproduced = False  # A probe has failed since the last success.
        self._is_cleared_by_probe = False
        self.failures = 0
        """This many attempts in a row have failed."""
        self._first_failed_at = 0.0
        self._last_failed_at = 0.0
        self._cause = ""
        self._steps: dict[int, float] = {}
        """Maps each thread that is within a step to the time at which that step has last advanced."""
        jobs.add(self)

    @property
    def trouble(self) -> str:
        """The text of the alarm. It is empty if all is well."""
        now = self._jobs.now
        hang_seconds = max(HANG_SECONDS, self._patience)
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
        """True if the last attempt has failed, and it is time to try again without a client."""
        is_failing = self.failures > 0 and not self._is_cleared_by_probe
        return is_failing and self._probe is not None and self._jobs.now >= self._next_probe_at

    def run_probe(self) -> None:
        """Run the probe, and note its outcome. Unlike the other methods, this may wait."""
        assert self._probe is not None
        self._next_probe_at = self._jobs.now + PROBE_SECONDS
        try:
            with self.step():
                self._probe()
        except Exception as error:  # noqa: BLE001 - The alarm names it, and the real attempt was logged.
            if self.failures:  # Otherwise a real attempt has succeeded meanwhile, which proves more.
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
        """Watch this thread for a hang until the block ends. A long step must call `note_progress` now and then."""
        thread = threading.get_ident()
        self._steps[thread] = self._jobs.now
        try:
            yield
        finally:
            del self._steps[thread]

    def note_progress(self) -> None:
        """Report that this thread's step has advanced. Outside a step, this does nothing."""
        thread = threading.get_ident()
        if thread in self._steps:
            self._steps[thread] = self._jobs.now

    def note_success(self) -> None:
        """Report that an attempt has succeeded."""
        self.failures = 0
        self._is_reproduced = False

    def note_failure(self, cause: BaseException | str) -> None:
        """Report that an attempt has failed, through no fault of a client. The caller logs the details."""
        self._cause = cause if isinstance(cause, str) else f"the attempts keep failing with {_describe(cause)}"
        self._last_failed_at = self._jobs.now
        self._is_cleared_by_probe = False
        if not self.failures:
            self._first_failed_at = self._jobs.now
        self.failures += 1

    def excuse(self) -> None:
        """Forget the failures that are no alarm yet, because an outage explains them."""
        if not self._keeps_failing():
            self.note_success()

    def close(self) -> None:
        """End the alarm for good, because the node no longer has this job."""
        self._jobs.remove(self)

    def _keeps_failing(self) -> bool:
        seconds = self._jobs.now - self._first_failed_at
        return self.failures >= FAILURES and seconds >= max(FAILING_SECONDS, self._patience)


def _describe(error: BaseException) -> str:
    """Name an error without its text, which may quote mail or a secret."""
    if isinstance(error, RaftclusterError):
        return f"the error {error.code}"
    if isinstance(error, OSError) and error.strerror:
        return f"the error {error.strerror!r}"
    return type(error).__name__
