"""The interface through which the policy server and the health probes use the pipeline. Not part of the public API.

It covers stages 1 to 4. The policy server does the work of stage 5 itself, because its answer to Postfix can differ
from the verdict: it enforces its own deadline, and logs what it actually answered.
"""

from collections.abc import Callable, Sequence
from typing import Final

from raftcluster.internal.timing.latencies import Latencies
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.settings.known import UNKNOWN, KnownSettings
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.stages.degraded_counts import DegradedCounts
from raftcluster.mail.greylist.stages.pipeline import Pipeline
from raftcluster.mail.greylist.stages.stage1_screen import Screen
from raftcluster.mail.greylist.stages.stage5_answer import CountUnanswered
from raftcluster.mail.greylist.verdict import Verdict

_PROBE_MAIL: Final = Mail("192.0.2.1", "unknown", "probe@raftcluster.invalid", "probe@raftcluster.invalid", None)


class CheckIntake:
    """Entry point to the pipeline for callers that enforce the deadline and log the verdicts themselves.

    May be called from any thread.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        screen: Screen,
        settings: KnownSettings,
        degraded: DegradedCounts,
        *,
        catch_up: Callable[[], SettingsRevision],
        log_verdicts: Callable[[Sequence[Mail], Sequence[Verdict], str], None],
        count_unanswered: CountUnanswered,
        durations: Latencies,
    ) -> None:
        """Wrap the pipeline of one `GreylistBackend`.

        `catch_up` returns the settings for a check.
        """
        self._pipeline = pipeline
        self._screen = screen
        self._settings = settings
        self._degraded = degraded
        self._catch_up = catch_up
        self.log_verdicts = log_verdicts
        """Callback that writes verdicts to the mail log, given the mails, their verdicts and the source."""
        self.count_unanswered = count_unanswered
        """Callback that counts requests that received no verdict, given the reason and their number."""
        self.durations = durations
        """The durations of all of the node's checks. A caller of `submit` records its own here."""

    @property
    def knows_settings(self) -> bool:
        """Whether the node has read the cluster's settings. Until then, a check may get `WITHOUT_SETTINGS`."""
        return self._settings.known is not None

    def submit(self, on_answers: OnAnswers, mails: Sequence[Mail], end: float) -> None:
        """Start checking `mails`, and pass their answers to `on_answers` as `Pipeline.start` describes.

        The verdicts are not logged. If the node hangs, answers may be missing at `end`, and the caller must supply
        them.
        """

        def count_and_answer(indexes: Sequence[int], answers: Sequence[Answer]) -> None:
            self._degraded.add(mails, indexes, answers)
            on_answers(indexes, answers)

        batch, sorted_out = self._pipeline.prepare(self._catch_up(), mails)
        self._pipeline.start(batch, sorted_out, count_and_answer, end)

    def needs_record(self, mail: Mail) -> bool:
        """Return True if the mail can only be decided by looking up its greylist record.

        The result is False if the mail is invalid, exempt, or exempt subject to a DNS lookup, and while the lists are
        not indexed.
        """
        batch, _ = self._screen.screen(self._settings.known or UNKNOWN, [mail])
        return bool(batch.mails)

    def probe(self) -> None:
        """Dry-run the parts of a check that leave no record, count or log entry. Raises what a check would raise."""
        self._pipeline.prepare(self._catch_up(), [_PROBE_MAIL])
        self.log_verdicts([], [], "probe")
