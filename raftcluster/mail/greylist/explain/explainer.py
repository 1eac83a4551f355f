"""Implements `Greylist.explain`: a dry run, whose verdict is annotated with the results of the lists and DNS."""

__lazy_modules__ = ["raftcluster.mail.greylist.explain.dry_run"]

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal.host import Consistency, Host, Outage
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.dns.checks import DnsChecks
from raftcluster.mail.greylist.dns.results import DnsResults
from raftcluster.mail.greylist.exempt.built_in import suspicion
from raftcluster.mail.greylist.explain.dry_run import DryRun
from raftcluster.mail.greylist.explain.explanation import as_exempt, as_undecided, explain
from raftcluster.mail.greylist.lists.index import SILENT
from raftcluster.mail.greylist.lists.indexer import ListIndexer
from raftcluster.mail.greylist.local.clock import LocalClock
from raftcluster.mail.greylist.local.decisions import LocalDecisions
from raftcluster.mail.greylist.local.records import Own
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.machine import NAME
from raftcluster.mail.greylist.machine.rules import PASS
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.machine.training import with_training_window
from raftcluster.mail.greylist.reasons import ALLOWED, UNSUSPICIOUS
from raftcluster.mail.greylist.reply import to_reply
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.settings.known import KnownSettings
from raftcluster.mail.greylist.stages.allowed_clients import AllowedClients
from raftcluster.mail.greylist.stages.degraded_counts import DegradedCounts
from raftcluster.mail.greylist.stages.stage1_screen import Screen, valid_recipient
from raftcluster.mail.greylist.stages.stage2_pack import Packer

_ELECTION_SECONDS: Final = 1.0
"""Maximum wait for an election in progress. Half of a call's default deadline, so that callers do not time out."""
_POLL_SECONDS: Final = 0.01


@dataclass(frozen=True, kw_only=True)
class Explainer:
    """Explains verdicts using the same components as the node's real checks. May be called from any thread."""

    host: Host
    gate: FeatureGate
    settings: KnownSettings
    lists: ListIndexer
    allowed_clients: AllowedClients
    screen: Screen
    packer: Packer
    degraded: DegradedCounts
    dns: DnsChecks | None
    local: LocalDecisions | None
    clock: LocalClock
    alarms: Callable[[], Mapping[str, str]]
    """Callback that returns the messages of the active DNS alarms."""
    outage: Callable[[], Outage | None]

    def explain(self, mail: Mail, consistency: Consistency) -> dict[str, Value]:
        """Return the result of `Greylist.explain`."""
        current = self.settings.read("local")
        settings = current.settings
        self.allowed_clients.refresh()
        valid_recipient(mail)
        ruling = self.lists.ruling(*mail[:4], current.opted_in_only, consistency)
        is_cut_off = current.replicate and self._is_cut_off()
        read = partial(self._read_records, consistency, is_cut_off)
        dry_run = DryRun(self.screen, self.packer, self.dns, read)
        outcome = dry_run.run(current, mail)
        if isinstance(outcome, str):
            explanation = as_exempt(read(self.packer.request(current, mail)), outcome)
        else:
            explanation = outcome

        # The verdict is final here. The rest only describes it.
        results = dry_run.results[-1] if dry_run.results else self._look_up_dns(settings, mail, explanation)
        if (entry := ruling.entry) is not None:
            explanation["text"] += f" (entry: {entry.effect} {entry.kind} {entry.pattern})"
        remark = dry_run.objection()
        if not remark and explanation["seconds_left"] and settings.clients == "suspicious":
            remark = suspicion(mail.client_name, mail.client)
        if remark:
            explanation["text"] += f"; not exempt: {remark}"
        if not dry_run.is_exempt_at_once or outcome == UNSUSPICIOUS:
            explanation["text"] = "; ".join((explanation["text"], *self.alarms().values()))
        if is_cut_off and not isinstance(outcome, str):
            explanation["text"] += f"; this host has no quorum, so on_unavailable={settings.on_unavailable} applies"
        lists = SILENT if ruling.rule == ALLOWED and explanation["rule"] != ALLOWED else ruling.rule
        is_deferred = explanation["action"] != PASS
        reply = to_reply(settings.text, explanation["seconds_left"], mail.recipient) if is_deferred else ""
        return {**explanation, "lists": lists, "spf": results.spf.result, "reply": reply}

    def _is_cut_off(self) -> bool:
        """Return True if the cluster cannot decide checks now. Waits briefly for an election, as a check does."""
        for _ in range(round(_ELECTION_SECONDS / _POLL_SECONDS)):
            outage = self.outage()
            if outage is None or not outage.can_elect:
                return outage is not None
            time.sleep(_POLL_SECONDS)
        return True

    def _look_up_dns(self, settings: Settings, mail: Mail, explanation: dict[str, Value]) -> DnsResults:
        """Look up the DNS results for a mail that has to wait. For any other mail, return empty results.

        This is needed if the dry run made no lookup, for example because the SPF result was cached.
        """
        if self.dns is None or not explanation["seconds_left"]:
            return DnsResults()
        question = self.dns.question_after_deferral(settings, mail)
        return DnsResults() if question is None else self.dns.results(question)

    def _read_records(self, consistency: Consistency, is_cut_off: bool, request: CheckRequest) -> dict[str, Value]:
        """Explain a request from the records.

        With `is_cut_off` the node has no quorum, and the explanation follows the setting `on_unavailable`.
        """
        current = request.current
        is_alone = not current.replicate or (is_cut_off and current.settings.on_unavailable == "local")
        own = Own()
        if self.local is not None:
            self.local.find_allowed_network(request)
            own = self.local.find(request)

        def read(tables: ReadTables, cluster_time: int) -> dict[str, Value]:
            now = self.clock.read(cluster_time).now
            if is_alone:
                return explain(request, own, tables, now)
            if not self.gate.is_hidden("greylist rule", "training-window"):
                tables = with_training_window(tables, now, current)
            explanation = explain(request, Own(), tables, now)
            return as_undecided(explanation, current.settings) if is_cut_off else explanation

        explanation = self.host.query(NAME, read, consistency=consistency)
        explanation["degraded_here"] = self.degraded.of_triplet(request.key)
        explanation["alone_first_seen_ms"] = None if own.record is None else own.record.record.first
        return explanation
