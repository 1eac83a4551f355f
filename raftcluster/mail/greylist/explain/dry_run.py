"""Takes a request through the steps of a check without recording it, so that `explain` needs no rules of its own."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from queue import Empty, SimpleQueue

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.internal.waiting.queues import get_within
from raftcluster.mail.greylist.decider import OnVerdict
from raftcluster.mail.greylist.dns.facts import DnsFacts
from raftcluster.mail.greylist.dns.service import Lookups
from raftcluster.mail.greylist.dns_checks import CORRESPONDENT, DnsChecks, objection
from raftcluster.mail.greylist.machine.rules import PASS
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.verdict import Verdict


class DryRun:
    """Stands in for the `Decider` during one check, and reads the records where that would change them."""

    def __init__(self, read: Callable[[CheckRequest], dict[str, Value]]) -> None:
        """`read` returns what the records say about a request, as `explanation.explain` does."""
        self._read = read
        self._steps: SimpleQueue[Callable[[], None]] = SimpleQueue()
        """DNS answers on a thread that must not wait for a read, so the caller's thread takes these steps."""
        self._explained: list[tuple[Verdict, dict[str, Value]]] = []
        self.facts: list[DnsFacts] = []
        """The answers of DNS that the check has used."""

    def run(self, request: CheckRequest, lookups: Lookups) -> dict[str, Value] | str:
        """Return the explanation of the final verdict, or only its reason if the mail turns out to be exempt."""
        final: list[Verdict | None] = []
        checks = DnsChecks(lookups, self, partial(Verdict, PASS), self.facts.append)
        end = time.monotonic() + limits.CALL_SECONDS
        checks.submit(request, lambda verdict, _: self._steps.put(partial(final.append, verdict)), end)
        while not final:
            try:
                step = get_within(self._steps, 2 * limits.CALL_SECONDS)
            except Empty:
                raise Unavailable("the node's look-ups do not answer", subject="dns", remedy="ask again") from None
            step()
        [verdict] = final
        assert verdict is not None, "a failed read has raised its error"
        return next((explanation for given, explanation in self._explained if given is verdict), verdict.reason)

    def objection_to(self, request: CheckRequest) -> str:
        """Return why DNS has kept the request from passing at once, or an empty text."""
        if request.exemption or any(verdict.reason == CORRESPONDENT for verdict, _ in self._explained):
            return next(filter(None, map(objection, self.facts)), "")
        return ""

    def submit(self, request: CheckRequest, on_verdict: OnVerdict, end: float) -> None:
        self._steps.put(partial(self._decide, request, on_verdict))

    def submit_many(self, checks: Sequence[tuple[CheckRequest, OnVerdict]], end: float) -> None:
        for request, on_verdict in checks:
            self.submit(request, on_verdict, end)

    def _decide(self, request: CheckRequest, on_verdict: OnVerdict) -> None:
        explanation = self._read(request)
        verdict = Verdict(explanation["action"], explanation["rule"], explanation["seconds_left"])
        self._explained.append((verdict, explanation))
        on_verdict(verdict, None)
