"""Takes a check to its verdict, which either the cluster or this node decides.

The cluster decides, unless `replicate` is off. If it does not answer in time, `on_unavailable` applies; with `local`
this node decides by its own table (`local_decisions`). During an outage the setting applies at once if too few voters
are linked to elect a leader, or once a check has waited for the election in vain. Checks wait for the cluster again as
soon as a majority is linked or heard again.

A check is decided under one revision of the settings. The state machine decides at the check's place in the log, and
this node decides between two entries that it applies. Either of them returns the settings in force if the check was
made under older ones. The check is then made and submitted again, perhaps to the other side. So all that the cluster
decides precedes a switch of `replicate` in the log, and all that a node decides alone follows it.

If this node has a record of the triplet that is not merged yet, that is merged before the cluster decides.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import replace
from functools import lru_cache, partial
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.feature_gate import FeatureGate
from raftcluster.internal.host import BatchCompletion, Consistency, Errors, Host, Outage, submit_many
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.brief_reads import BriefReads
from raftcluster.mail.greylist.inherited.records import INHERITED, InheritedRecords
from raftcluster.mail.greylist.local.decisions import LocalDecisions
from raftcluster.mail.greylist.machine import aliases, check
from raftcluster.mail.greylist.machine.check import ACCESS_LINE, CLIENT, FLAGS_AT, KEY_AT, RESULT, CheckOutcome, Mail
from raftcluster.mail.greylist.machine.machine import NAME, read_former_widths, read_settings
from raftcluster.mail.greylist.machine.rules import DEFER, PASS, Action, normal_recipient
from raftcluster.mail.greylist.machine.settings import Settings, SettingsRevision
from raftcluster.mail.greylist.reply import to_reply
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.stages.allowed_clients import AllowedClients
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE, Verdict, undecided

LOCAL_DECISION_SECONDS: Final = 0.400
"""Reserve up to this much of a check's deadline for deciding locally, which may flush a slow disk several times."""


DEGRADED_KEPT: Final = 10_000
"""The node counts the degraded verdicts of this many triplets, for `explain`."""
INSTANCES_KEPT: Final = 10_000
"""The node remembers for this many SMTP transactions which recipient has got the header."""
VERDICTS_KEPT: Final = 4_096
"""This many verdicts of each kind are cached, because creating one costs as much as packing its check."""
FRESH_SECONDS: Final = 1.0
"""Settings that are older than this are read again before they may exempt a mail."""
OUTAGE_SHARE: Final = 1 / 3
"""A check always waits for the cluster until the outage has lasted for this share of the check's deadline."""
LOCAL_SHARE: Final = 0.2
"""Reserve at most this share of a check's deadline for deciding locally."""
LEAST_SECONDS: Final = 0.001
"""A call whose time is already over gets this deadline, so that the node itself reports the timeout."""

OnVerdict = Callable[[Verdict | None, RaftclusterError | None], None]
"""Receives a verdict, or the `Rejected` of a request that can never be checked."""

_KNOWN: Final = Verdict(action=PASS, reason="known")
_WITHOUT_WAIT: Final = {
    passes: Verdict(action=PASS, reason=reason)
    for passes, reason in {check.SERVED: "client", check.KNOWN_SENDER: "sender", check.ANSWER: "correspondent"}.items()
}


def seconds_until(end: float) -> float:
    """Return the seconds that are left until `end`, as the deadline for a call."""
    return max(LEAST_SECONDS, end - time.monotonic())


class Decider:
    """Gets a verdict for each request, from the cluster or from this node's own table.

    Any thread may call it. The argument `end` is the moment of `time.monotonic()` at which a check's deadline is over.
    """

    def __init__(
        self,
        host: Host,
        local: LocalDecisions | None,
        allowed_clients: AllowedClients,
        gate: FeatureGate,
        outage: Callable[[], Outage | None],
        call_soon: Callable[[Callable[[], None]], None],
        brief_reads: BriefReads,
    ) -> None:
        self._brief_reads = brief_reads
        self._gate = gate
        self._outage = outage
        self._outage_waited_out: Outage | None = None
        """The outage during which a check has last waited in vain."""
        self._host = host
        self._local = local
        self._allowed_clients = allowed_clients
        self.inherited = InheritedRecords(host, call_soon)
        self._lock = threading.RLock()  # A signal's handler may make a call within a call.
        self._settings_read_at = 0.0
        self._degraded_by_triplet: OrderedDict[bytes, int] = OrderedDict()
        self.headers: OrderedDict[str, bytes] = OrderedDict()
        """Maps each SMTP instance to the id of the request that has got the message's header."""
        self.known: SettingsRevision | None = None
        """The newest settings that this node has used."""
        self.degraded: dict[Action, int] = {PASS: 0, DEFER: 0}
        """Degraded verdicts since the start."""
        self.unshared: dict[Action, int] = {PASS: 0, DEFER: 0}
        """Verdicts since the start that this node gave because `replicate` is off."""
        host.on_apply("cluster", self._on_cluster_changed)

    def submit(self, request: CheckRequest, on_verdict: OnVerdict, end: float) -> None:
        """Decide without waiting. Calls `on_verdict` exactly once, possibly before returning; it must not block."""
        if request.current.settings.inherited:
            on_adopted = partial(on_verdict, INHERITED, None)
            self.inherited.adopt(request, on_adopted, partial(self._decide, request, on_verdict, end))
        else:
            self._decide(request, on_verdict, end)

    def _decide(self, request: CheckRequest, on_verdict: OnVerdict, end: float) -> None:
        """Decide about a mail that does not pass by an inherited record."""
        current = request.current
        if not current.replicate:
            full = Unavailable("its own table takes no more", subject=self._host.name)
            self._decide_locally(request, on_verdict, full, partial(self.submit, request, on_verdict, end))
        elif self._local is not None and self._local.may_have(request.key):
            merged_by = time.monotonic() + self._cluster_seconds(current, seconds_until(end))
            self._local.merge_first(request.key, merged_by, partial(self._propose, request, on_verdict, end))
        else:
            self._propose(request, on_verdict, end)

    def submit_many(self, checks: Sequence[tuple[CheckRequest, OnVerdict]], end: float) -> None:
        """Submit several checks. Those that can go straight to the cluster are sent in one batch."""
        current = self.known
        together = []
        is_direct = current is not None and current.replicate and not current.settings.inherited
        for request, on_verdict in checks:
            if is_direct and request.current is current and self.without_unmerged([request.command])[0]:
                together.append((request, on_verdict))
            else:
                self.submit(request, on_verdict, end)

        def on_results(results: list[Value], errors: Errors) -> None:
            for at, (request, on_verdict) in enumerate(together):
                self.on_result(request, on_verdict, end, results[at], errors.get(at))

        if current is not None and together:
            commands = [each.command for each, _ in together]
            ids = [each.operation for each, _ in together]
            self.propose_many(current, commands, ids, on_results, end)

    def without_unmerged(self, commands: list[bytes | None]) -> list[bytes | None]:
        """Return the commands, with None in place of each that may have to wait for the merge of a local record."""
        if (local := self._local) is None or not local.may_have_records:
            return commands
        return [None if each is None or local.may_have(each[KEY_AT]) else each for each in commands]

    # --- settings

    def fresh_settings(self) -> SettingsRevision:
        """Return the settings for a check that they may exempt, and read them again if they are stale.

        An exempt check is not submitted, so no answer of the cluster would bring newer settings.
        """
        if self.known is None:
            return self.refresh_settings()
        return self.refresh_settings(is_brief=True) if self.is_stale else self.known

    @property
    def is_stale(self) -> bool:
        """True if the settings were last read more than `FRESH_SECONDS` ago."""
        return time.monotonic() > self._settings_read_at + FRESH_SECONDS

    def read(self, consistency: Consistency, deadline: float = limits.CALL_SECONDS) -> SettingsRevision:
        """Read the settings from the tables. Raises one of `CANNOT_DECIDE`."""
        return self._host.query(
            NAME,
            lambda tables, _: self._adopt(read_settings(tables), tables),
            consistency=consistency,
            deadline=deadline,
        )

    def refresh_settings(self, *, is_brief: bool = False) -> SettingsRevision:
        """Read the settings from this node's tables. If that fails, return the last known ones, or the defaults."""
        self._settings_read_at = time.monotonic()
        try:
            return self._brief_reads.run(partial(self.read, "local")) if is_brief else self.read("local")
        except CANNOT_DECIDE:
            return self.known or SettingsRevision(0, {})

    def _adopt_from_answer(self, current: SettingsRevision) -> SettingsRevision:
        """Adopt the newer settings with which a check was answered, and return them."""
        if (known := self.known) is not None and known.revision == current.revision:
            return known
        try:
            return self._host.query(NAME, lambda tables, _: self._adopt(current, tables))
        except CANNOT_DECIDE:
            return current

    def _adopt(self, current: SettingsRevision, tables: ReadTables) -> SettingsRevision:
        """Return a copy of the settings with all that requests need. The tick thread calls this.

        The copy becomes `known`, unless the known settings are newer.
        """
        known = self.known
        has_aliases = self._gate.is_enabled(aliases.FEATURE)
        if known is not None and (known.revision, known.has_aliases) == (current.revision, has_aliases):
            return known
        current = SettingsRevision(current.revision, current.changes)
        current.has_aliases = has_aliases
        current.former_widths = read_former_widths(tables, current.settings)
        if known is None or known.revision <= current.revision:
            self.known = current
        return current

    def _on_cluster_changed(self, index: int) -> None:
        if self.known is not None and not self.known.has_aliases:
            self.refresh_settings()  # This runs on the tick thread, so the read does not wait.

    # --- by the cluster

    def _cluster_seconds(self, current: SettingsRevision, deadline: float) -> float:
        """Return how many seconds of its `deadline` a check waits for the cluster.

        A check is submitted even if waiting is of no use. Its answer then comes from the tick thread like any other, so
        that a callback which submits the next check does not recurse.
        """
        outage = self._outage()
        if (
            outage is not None
            and (not outage.can_elect or outage is self._outage_waited_out)
            and time.monotonic() - outage.since >= deadline * OUTAGE_SHARE
        ):
            return LEAST_SECONDS
        if current.settings.on_unavailable == "local":
            return deadline - min(LOCAL_DECISION_SECONDS, deadline * LOCAL_SHARE)
        return deadline

    def _propose(
        self, request: CheckRequest, on_verdict: OnVerdict, end: float, error: RaftclusterError | None = None
    ) -> None:
        """Submit a check to the cluster.

        If `error` is given, this node's record of the triplet could not be merged, and `on_unavailable` applies.
        """
        on_result = partial(self.on_result, request, on_verdict, end)
        if error is None:
            try:
                seconds = self._cluster_seconds(request.current, seconds_until(end))
                self._host.submit(NAME, request.command, on_result, id=request.operation, deadline=seconds)
                return
            except CANNOT_DECIDE as stopped:
                error = stopped
        self.without_cluster(request, on_verdict, error)

    def propose_many(
        self,
        current: SettingsRevision,
        commands: Sequence[Value],
        ids: Sequence[bytes | None],
        on_results: BatchCompletion,
        end: float,
    ) -> None:
        """Submit commands to the cluster. If the node refuses them, `on_results` gets that error for each."""
        try:
            seconds = self._cluster_seconds(current, seconds_until(end))
            submit_many(self._host, NAME, commands, on_results, ids=ids if any(ids) else None, deadline=seconds)
        except RaftclusterError as error:
            on_results([None] * len(commands), {at: copy(error) for at in range(len(commands))})

    def on_result(
        self,
        request: CheckRequest,
        on_verdict: OnVerdict,
        end: float,
        result: Value,
        error: RaftclusterError | None,
    ) -> None:
        """Continue with the cluster's answer to a request."""
        if isinstance(error, CANNOT_DECIDE):
            self.without_cluster(request, on_verdict, error)
        elif error is not None:
            on_verdict(None, error)
        elif type(result) is bytes:
            outcome = CheckOutcome.unpack(result)
            if request.hinted and outcome.passes != check.SERVED:
                self._allowed_clients.drop(request.network)
            on_verdict(self._verdict(request, outcome), None)
            if self._allowed_clients.due:
                self._allowed_clients.refresh()  # This runs on the tick thread, so the read does not wait.
        else:  # The check was made under older settings than these.
            _, revision, changes = result
            request.renew(self._adopt_from_answer(SettingsRevision(revision, changes)))
            request.next_operation()
            self.submit(request, on_verdict, end)

    # --- by this node

    def without_cluster(self, request: CheckRequest, on_verdict: OnVerdict, error: RaftclusterError) -> None:
        """Decide as `on_unavailable` says. May wait for the tick thread."""
        outage = self._outage()
        if outage is not None and time.monotonic() - outage.since >= limits.OUTAGE_SECONDS:
            self._outage_waited_out = outage  # A majority that has only just returned gets the time for its election.
        current = self.refresh_settings()
        settings = current.settings
        if settings.replicate and settings.on_unavailable != "local":
            on_verdict(self._undecided(request, settings, settings.without_cluster(), error), None)
            return
        if current.revision != request.current.revision:
            request.renew(current)
        self._decide_locally(request, on_verdict, error, partial(self.without_cluster, request, on_verdict, error))

    def overdue(self, request: CheckRequest, error: RaftclusterError) -> Verdict:
        """Return the verdict for a check that this node's own table does not decide in time."""
        settings = request.current.settings
        return self._undecided(request, settings, settings.without_cluster(), error)

    def _decide_locally(
        self, request: CheckRequest, on_verdict: OnVerdict, error: RaftclusterError, again: Callable[[], None]
    ) -> None:
        """Decide by this node's own table.

        If that table is full, `error` gives the verdict its reason. If the settings have changed, `again` is called.
        """

        def on_decided(answer: CheckOutcome | SettingsRevision | None) -> None:
            if isinstance(answer, SettingsRevision):
                request.renew(self._adopt_from_answer(answer))
                again()
            elif answer is None:
                settings = request.current.settings
                on_verdict(self._undecided(request, settings, PASS if settings.training else DEFER, error), None)
            elif request.current.replicate:
                on_verdict(self._count_degraded(request, replace(self._verdict(request, answer), degraded=True)), None)
            else:
                verdict = self._verdict(request, answer)
                with self._lock:
                    self.unshared[verdict.action] += 1
                on_verdict(verdict, None)

        if self._local is None:
            on_decided(None)
        else:
            self._local.decide(request, on_decided)

    # --- verdicts

    def verdicts(
        self,
        current: SettingsRevision,
        mails: Sequence[Mail],
        commands: Sequence[bytes],
        ids: Sequence[bytes | None],
        results: list[Value],
    ) -> list[Verdict | None]:
        """Return the verdicts for the results of a batch, with None for each result that `on_result` must handle."""
        verdicts: list[Verdict | None] = []
        deferrals: tuple[dict[bytes, Verdict], ...] = ({}, {})  # First attempts in one entry have equal results.
        is_same_text = "%r" not in current.settings.text
        for mail, command, ident, result in zip(mails, commands, ids, results, strict=True):
            flags = command[FLAGS_AT]
            if type(result) is not bytes or (flags & CLIENT and result[0] != check.SERVED):
                verdict = None
            elif result[1] and result[0] == check.PASSED:
                verdict = _KNOWN
            elif (verdict := (shared := deferrals[flags & ACCESS_LINE > 0]).get(result)) is None:
                verdict = self._meaning(current, mail, flags, ident, RESULT.unpack(result))
                if is_same_text and result[0] == check.DEFERRED:
                    shared[result] = verdict
            verdicts.append(verdict)
        if self._allowed_clients.due and any(verdicts):
            self._allowed_clients.refresh()  # This runs on the tick thread, so the read does not wait.
        return verdicts

    def _verdict(self, request: CheckRequest, outcome: CheckOutcome) -> Verdict:
        return self._meaning(request.current, request.mail, request.command[FLAGS_AT], request.id, outcome)

    def _meaning(
        self, current: SettingsRevision, mail: Mail, flags: int, ident: bytes | None, outcome: tuple[int, ...]
    ) -> Verdict:
        """Return the verdict for the fields of a `CheckOutcome`. `flags` and `ident` are those of the command."""
        passes, before, _, left, delayed = outcome
        settings = current.settings
        if passes:
            if passes != check.PASSED:
                return _WITHOUT_WAIT[passes]
            if before:
                return _KNOWN
            header = settings.header if self._has_header(settings, mail.instance, ident) else ""
            return _first_pass(delayed // 1000, header, self._host.name)
        waits = current.access_line_waits if flags & ACCESS_LINE else current.waits
        seconds = -(-left // 1000)
        recipient = bytes(normal_recipient(mail.recipient)) if "%r" in settings.text else b""
        return _deferral(
            "new" if left == waits.delay else "early", seconds, settings.training, settings.text, recipient
        )

    def _undecided(self, request: CheckRequest, settings: Settings, action: Action, error: RaftclusterError) -> Verdict:
        verdict = undecided(action, error.code, settings.delay, settings.text, request.recipient)
        return self._count_degraded(request, verdict)

    def _count_degraded(self, request: CheckRequest, verdict: Verdict) -> Verdict:
        with self._lock:
            self.degraded[verdict.action] += 1
            self._degraded_by_triplet[request.key] = self._degraded_by_triplet.pop(request.key, 0) + 1
            if len(self._degraded_by_triplet) > DEGRADED_KEPT:
                self._degraded_by_triplet.popitem(last=False)
        return verdict

    def degraded_of(self, key: bytes) -> int:
        """Return how many degraded verdicts this node has given about a triplet, as far as it remembers."""
        with self._lock:
            return self._degraded_by_triplet.get(key, 0)

    def _has_header(self, settings: Settings, instance: str | None, ident: bytes | None) -> bool:
        """Return True if a first pass gets the header X-Greylist.

        It gets none in training, or if another recipient of the same message has got it.
        """
        if settings.training or not settings.header:
            return False
        if not instance or ident is None:
            return True
        with self._lock:
            owner = self.headers.setdefault(instance, ident)
            if len(self.headers) > INSTANCES_KEPT:
                self.headers.popitem(last=False)
        return owner == ident


@lru_cache(maxsize=VERDICTS_KEPT)
def _first_pass(seconds: int, header: str, node: str) -> Verdict:
    line = "X-Greylist: " + header.replace("%s", str(seconds)).replace("%h", node) if header else None
    return Verdict(action=PASS, reason="waited", delayed_seconds=seconds, header=line)


@lru_cache(maxsize=VERDICTS_KEPT)
def _deferral(reason: str, seconds: int, is_training: bool, text: str, recipient: bytes) -> Verdict:
    if is_training:
        return Verdict(action=PASS, reason=reason, seconds_left=seconds, training=True)
    return Verdict(action=DEFER, reason=reason, seconds_left=seconds, text=to_reply(text, seconds, recipient))
