"""Judges the jobs of a node by their outcomes: one that keeps failing, or whose step hangs, raises an alarm.

A job is something for which the node is run, such as deciding checks or writing a log. It only says how its attempts
end and when its steps advance, so the alarm needs no known cause. A job that has nothing to do raises none.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftcluster.errors import RaftclusterError

FAILURES: Final = 3
"""A job keeps failing when this many attempts in a row have failed, and the first of them `FAILING_SECONDS` ago."""
FAILING_SECONDS: Final = 5.0
"""A job has this long to succeed again, because one short fault can end several attempts at once."""
HANG_SECONDS: Final = 30.0
"""A step hangs when it has not advanced for this long."""
FAILURE_ALARM_SECONDS: Final = 60.0
"""The alarm about failures ends this long after the last one, so that a load balancer tries the node again."""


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
        lifetime: float = FAILURE_ALARM_SECONDS,
    ) -> None:
        """Add a job to `jobs`.

        Args:
            jobs: The jobs of the node.
            effect: The alarm's text begins with this, such as "no backup is made".
            code: The code of the alarm.
            remedy: What to do, unless the alarm with that code has a remedy already.
            patience: No alarm comes sooner than after this many seconds, for a job that is slow by nature.
            lifetime: The alarm about failures ends this many seconds after the last one, even without a success. Only
                a job that tries again by itself may have a longer one, since the alarm may keep all traffic away.
        """
        self.effect = effect
        self.code = code
        self._jobs = jobs
        self._remedy = remedy
        self._patience = patience
        self._lifetime = lifetime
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
        elif self._keeps_failing() and now - self._last_failed_at < self._lifetime:
            cause = self._cause
        else:
            return ""
        text = f"{self.effect}: {cause}"
        return f"{text} ({self._remedy})" if self._remedy else text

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

    def note_failure(self, cause: BaseException | str) -> None:
        """Report that an attempt has failed, through no fault of a client. The caller logs the details."""
        self._cause = cause if isinstance(cause, str) else f"the attempts keep failing with {_describe(cause)}"
        self._last_failed_at = self._jobs.now
        if not self.failures:
            self._first_failed_at = self._jobs.now
        self.failures += 1

    def excuse(self) -> None:
        """Forget the failures that are no alarm yet, because an outage explains them."""
        if not self._keeps_failing():
            self.failures = 0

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
