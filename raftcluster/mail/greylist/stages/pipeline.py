"""The pipeline that connects the stages of a check.

A caller uses it in two steps. `prepare` screens and packs the mails. It records and counts nothing, so the caller can
still abort. `start` submits the mails, and does not wait for their answers.
"""

import threading
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from raftcluster.mail.greylist.dns.checks import DnsChecks
from raftcluster.mail.greylist.dns.results import DnsResults
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.settings.known import UNKNOWN
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.stages.batch import Deciding, MailBatch, OnDecided
from raftcluster.mail.greylist.stages.first_data import FirstDataWait
from raftcluster.mail.greylist.stages.stage1_screen import ConditionalExemption, Screen, SortedOut, Unscreened
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from raftcluster.mail.greylist.stages.stage4_review import Review, answer_at
from raftcluster.mail.greylist.verdict import Verdict


class Pipeline:
    """Stages 1 to 4 of a check. They hand their answers to a callback of stage 5. May be used from any thread."""

    def __init__(
        self,
        screen: Screen,
        packer: Packer,
        decider: Deciding,
        dns: DnsChecks | None,
        *,
        on_results: Callable[[DnsResults], None] | None,
        first_data: FirstDataWait | None,
    ) -> None:
        """Connect the stages.

        Only a dry run has `on_results`, which is called with each DNS answer that a check uses. Only real checks have
        `first_data`, in which they wait until the node knows the settings.
        """
        self._screen = screen
        self._packer = packer
        self._decider = decider
        self._first_data = first_data
        self._review = Review(dns, self._rerun, self.count_exempt, on_results)
        self._exempt: Counter[str] = Counter()
        self._lock = threading.RLock()  # Reentrant: a signal handler may make a nested call.

    def prepare(self, current: SettingsRevision, mails: Sequence[Mail]) -> tuple[MailBatch, SortedOut]:
        """Screen and pack the mails under the given settings.

        Returns the batch of mails to be decided, and the screening results of the others, such as exempt or invalid
        ones. May wait briefly for the tick thread, to read changed lists.
        """
        batch, sorted_out = self._screen.screen(current, mails)
        if batch.mails:
            self._packer.pack(batch)
        return batch, sorted_out

    def start(
        self,
        batch: MailBatch,
        sorted_out: SortedOut,
        on_answers: OnAnswers,
        end: float,
        decide: Callable[[MailBatch, OnDecided], None] | None = None,
    ) -> None:
        """Start deciding the prepared mails. Their answers are due by the `time.monotonic()` value `end`.

        `on_answers` receives each mail's answer exactly once. It runs on any thread, possibly before this returns, and
        must not block. `decide` is the way into stage 3, such as the `WaitingRoom`. By default, nothing waits.
        """
        if batch.mails:
            batch.on_answers = on_answers
            batch.end = end
            (decide or self._decider.decide)(batch, self._review.review)
        answers: dict[int, Answer] = {}
        for index, ruling in sorted_out.items():
            if isinstance(ruling, ConditionalExemption):
                self._review.settle(ruling, batch.current, partial(answer_at, on_answers, index), end)
            elif not isinstance(ruling, Unscreened):
                answers[index] = ruling
            elif batch.current is UNKNOWN and self._first_data is not None:
                self._hold(self._first_data, ruling.mail, partial(answer_at, on_answers, index), end)
            else:
                answers[index] = self._decider.overdue(ruling.mail)
        if answers:
            self.count_exempt([each for each in answers.values() if isinstance(each, Verdict) and not each.degraded])
            on_answers(list(answers), list(answers.values()))

    def skip(
        self, current: SettingsRevision, mails: Sequence[Mail], degraded: Callable[[Mail], Verdict]
    ) -> list[Verdict]:
        """Return the verdicts of valid mails for which no time is left. Exempt mail passes, as if DNS were silent."""
        _, sorted_out = self._screen.screen(current, mails)
        exempt = {
            index: ruling if isinstance(ruling, Verdict) else ruling.verdict
            for index, ruling in sorted_out.items()
            if isinstance(ruling, Verdict | ConditionalExemption)
        }
        self.count_exempt(list(exempt.values()))
        return [exempt.get(index) or degraded(mail) for index, mail in enumerate(mails)]

    def count_exempt(self, verdicts: Sequence[Verdict]) -> None:
        """Count the verdicts of exempt mails, by reason."""
        with self._lock:
            for verdict in verdicts:
                self._exempt[verdict.reason] += 1

    def exempt_counts(self) -> dict[str, int]:
        """Return the number of exempt mails since startup, by reason."""
        with self._lock:
            return dict(self._exempt)

    def _hold(self, first_data: FirstDataWait, mail: Mail, on_answer: Callable[[Answer], None], end: float) -> None:
        """Check a mail again from stage 1, once the node knows the settings."""

        def resume(current: SettingsRevision) -> None:
            batch, sorted_out = self.prepare(current, [mail])
            self.start(batch, sorted_out, lambda _, answers: on_answer(answers[0]), end)

        first_data.hold(resume, lambda: on_answer(self._decider.overdue(mail)), end)

    def _rerun(self, batch: MailBatch) -> None:
        """Re-run a batch that stage 4 has sent back, starting from stage 2."""
        self._packer.pack(batch)
        self._decider.decide(batch, self._review.review)
