"""Probes that stand in for checks while no mail arrives.

The `degraded` alarm is computed from the outcomes of checks. Once it is raised, however, a load balancer stops sending
checks, so no new outcomes arrive. After a check fails, the node therefore sends probes until they succeed, and the
alarms count probes like checks. The alarm then lasts as long as the fault, and clears when the fault is gone.
"""

import threading
from collections.abc import Callable
from typing import Final

from raftcluster.codec import Value
from raftcluster.extension import CheckCounts
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import UNTIL_WOKEN
from raftcluster.internal.concurrency.jobs import PROBE_SECONDS
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.host import Errors, submit_many
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.greylist.backend import GreylistBackend
from raftcluster.mail.greylist.machine.machine import NAME
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE

log = get_queued_logger("raftcluster.greylist")

SUCCESSES: Final = 3
"""Number of consecutive successes that are counted after a failed probe. One more success then stops the probing."""
_NO_CHANGE: Final[Value] = ["merge", []]
"""A no-op command that takes the same path through the log as a check. It is rejected on apply, changing no table."""


class CheckProbe(Occasional):
    """Tests whether a check would currently get a verdict from the cluster. Thread-safe."""

    def __init__(self, greylist: GreylistBackend) -> None:
        super().__init__("check-probe", first_pause=UNTIL_WOKEN)
        self._host = greylist.host
        self._greylist = greylist
        self._activity = greylist.activity
        self.deadline = limits.CALL_SECONDS
        """Seconds within which the cluster must answer a probe."""
        self.has_room: Callable[[], bool] = lambda: True
        """Callback that returns False while the policy server is refusing new connections."""
        self._probes = CheckCounts()
        self._degraded = 0  # The number of failed checks at the last call of `counts`.
        self._answered = threading.Event()

    def counts(self) -> CheckCounts:
        """Return the outcome counts of all checks and probes since startup.

        Starts probing if a check has failed since the previous call.
        """
        decided, degraded = self._activity.decided()
        if degraded != self._degraded:
            self._degraded = degraded
            self.wake()
        probes = self._probes
        return CheckCounts(decided + probes.decided, degraded + probes.degraded)

    def close(self) -> None:
        """Stop the thread without waiting for the cluster to answer a pending probe."""
        self._closed.set()
        self._answered.set()
        super().close()

    def _step(self) -> float:
        successes_needed = 0
        checks = self._activity.decided()
        while not self._closed.is_set():
            # An outage has its own alarm, and probes would only pile up in the log of a leader that cannot commit.
            if self._host.outage() is None:
                has_succeeded = self._succeeds()
                if has_succeeded and not successes_needed:
                    break  # A probe that never failed may not detect this fault, so its success does not count.
                successes_needed = successes_needed - 1 if has_succeeded else SUCCESSES
                before, checks = checks, self._activity.decided()
                if checks == before:  # Otherwise there are real checks, which are better evidence.
                    decided, degraded = self._probes
                    self._probes = CheckCounts(decided + has_succeeded, degraded + (not has_succeeded))
            self._closed.wait(PROBE_SECONDS)
        return UNTIL_WOKEN

    def _succeeds(self) -> bool:
        try:
            self._greylist.intake.probe()
            return self.has_room() and (not self._greylist.known_settings.replicate or self._is_committed())
        except Exception as error:  # noqa: BLE001 - The checks that have failed were logged.
            log.debug("a probe failed: %r", error)
            return False

    def _is_committed(self) -> bool:
        answered = self._answered = threading.Event()
        failures: list[Exception] = []

        def on_results(results: list[Value], errors: Errors) -> None:
            failures.extend(each for each in errors.values() if isinstance(each, CANNOT_DECIDE))
            answered.set()

        submit_many(self._host, NAME, [_NO_CHANGE], on_results, ids=None, deadline=self.deadline)
        return not self._closed.is_set() and answered.wait(self.deadline) and not failures
