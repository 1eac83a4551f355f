"""Runs a mail through the stages of a check without recording it, so that `explain` needs no rules of its own."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from queue import Empty, SimpleQueue

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.mail.greylist.dns.checks import DnsChecks
from raftcluster.mail.greylist.dns.results import DnsResults
from raftcluster.mail.greylist.dns.rules import objection
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.reasons import CORRESPONDENT
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.stages.answer_sheet import Answer
from raftcluster.mail.greylist.stages.batch import MailBatch, OnDecided
from raftcluster.mail.greylist.stages.pipeline import Pipeline
from raftcluster.mail.greylist.stages.stage1_screen import ConditionalExemption, Screen
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from raftcluster.mail.greylist.verdict import Verdict


class DryRun:
    """A read-only stand-in for stage 3 of one check: it reads the records that the `Decider` would change."""

    def __init__(
        self, screen: Screen, packer: Packer, dns: DnsChecks | None, read: Callable[[CheckRequest], dict[str, Value]]
    ) -> None:
        """Set up the pipeline. `read` explains a request from the records, as `explanation.explain` does."""
        self._packer = packer
        self._read = read
        # Steps to run on the caller's thread, because DNS answers arrive on a thread that must not block on a read.
        self._steps: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._explained: list[tuple[Verdict, dict[str, Value]]] = []
        self._was_conditional = False
        self.results: list[DnsResults] = []
        """The DNS answers that the check used."""
        self.is_exempt_at_once = False
        """Whether stage 1 exempted the mail unconditionally."""
        self._pipeline = Pipeline(screen, packer, self, dns, on_results=self.results.append, first_data=None)

    def run(self, current: SettingsRevision, mail: Mail) -> dict[str, Value] | str:
        """Return the explanation of the final verdict, or only its reason if the mail is exempt.

        Raises `Rejected` for an invalid mail, and `Unavailable` if a read or lookup times out or the lists are not
        indexed yet.
        """
        final: list[Answer] = []

        def on_answers(indexes: Sequence[int], answers: Sequence[Answer]) -> None:
            self._steps.put(partial(final.extend, answers))

        batch, sorted_out = self._pipeline.prepare(current, [mail])
        self._was_conditional = isinstance(sorted_out.get(0), ConditionalExemption)
        self.is_exempt_at_once = isinstance(sorted_out.get(0), Verdict)
        self._pipeline.start(batch, sorted_out, on_answers, time.monotonic() + limits.CALL_SECONDS)
        while not final:
            try:
                step = self._steps.get(timeout=2 * limits.CALL_SECONDS)
            except Empty:
                raise Unavailable("the node's lookups timed out", subject="dns", remedy="try again") from None
            step()
        [answer] = final
        if isinstance(answer, RaftclusterError):
            raise answer
        return next((explanation for given, explanation in self._explained if given is answer), answer.reason)

    def objection(self) -> str:
        """Return the reason why DNS denied the mail an exemption, or an empty string."""
        if self._was_conditional or any(verdict.reason == CORRESPONDENT for verdict, _ in self._explained):
            return next(filter(None, map(objection, self.results)), "")
        return ""

    def decide(self, batch: MailBatch, on_decided: OnDecided) -> None:
        self._steps.put(partial(self._decide, batch, on_decided))

    def overdue(self, mail: Mail) -> Verdict:
        raise Unavailable("the node is indexing its lists", subject="greylist lists", remedy="try again")

    def _decide(self, batch: MailBatch, on_decided: OnDecided) -> None:
        explanation = self._read(self._packer.request_at(batch, 0))
        verdict = Verdict(explanation["action"], explanation["rule"], explanation["seconds_left"])
        self._explained.append((verdict, explanation))
        on_decided(batch, [verdict])
