"""Stage 3: obtains an outcome for each mail of a batch. It tries the following in order:

1. A record that was inherited from a previous greylister lets the mail pass.
2. With `replicate` off, this node's own table decides.
3. Otherwise the cluster decides, in `GreylistMachine.apply`. If this node has an unmerged record of the triplet, that
   record is merged first.
4. If the cluster does not answer in time, the setting `on_unavailable` applies. With `local`, the node's own table
   decides.

Once an outage has lasted for a third of a check's deadline, `on_unavailable` applies immediately if no election could
end the outage (see `Outage.can_elect`), or if a check has already timed out waiting for the election. Checks wait for
the cluster again as soon as this node regains its links to a majority, or hears from a majority again.

A check is decided under one revision of the settings. The state machine decides at the check's position in the log, and
this node decides between two entries that it applies. For a check that was packed under older settings, either one
returns `Outdated`, and stage 4 re-runs the check. If `replicate` was toggled, the check then goes to the node's own
table instead of the cluster, or the reverse. When `replicate` is turned off, everything that the cluster decides thus
precedes that change in the log, and everything that a node decides alone follows the change. Only a check that has run
out of time for the cluster is repacked here, and stays in this stage.
"""

import time
from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import Final, cast

from raftcluster.codec import Value
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.extension import TickHost
from raftcluster.internal import limits
from raftcluster.internal.host import Errors, Outage, submit_many
from raftcluster.mail.greylist.inherited.records import INHERITED, InheritedRecords
from raftcluster.mail.greylist.local.decisions import GROUP, CheckList, LocalDecisions, LocalOutcome
from raftcluster.mail.greylist.machine.check import KEY_AT, CheckOutcome, Mail
from raftcluster.mail.greylist.machine.machine import NAME
from raftcluster.mail.greylist.machine.rules import DEFER, PASS, Action
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.settings.known import KnownSettings
from raftcluster.mail.greylist.stages.allowed_clients import AllowedClients
from raftcluster.mail.greylist.stages.batch import MailBatch, OnDecided, Outcome, Outdated, pick
from raftcluster.mail.greylist.stages.look_ahead import LookAhead
from raftcluster.mail.greylist.stages.overdue import LEAST_SECONDS, seconds_until
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from raftcluster.mail.greylist.stages.verdicts import Verdicts
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE, WITHOUT_SETTINGS, Verdict
from raftcluster.transport.handover import Handover

LOCAL_DECISION_SECONDS: Final = 0.400
"""Maximum part of a check's deadline that is reserved for a local decision, which may need several fsyncs."""
LOCAL_SHARE: Final = 0.2
"""Maximum fraction of a check's deadline that is reserved for a local decision."""
OUTAGE_SHARE: Final = 1 / 3
"""Fraction of a check's deadline that an outage must have lasted before the check may skip waiting for the cluster."""

_Decide = Callable[[MailBatch, OnDecided], None]


class Decider:
    """Stage 3, which decides batches using the cluster's records or this node's own. May be used from any thread."""

    def __init__(
        self,
        host: TickHost,
        settings: KnownSettings,
        packer: Packer,
        inherited: InheritedRecords,
        local: LocalDecisions | None,
        allowed_clients: AllowedClients,
        look_ahead: LookAhead | None,
    ) -> None:
        self._host = host
        self._settings = settings
        self._packer = packer
        self._inherited = inherited
        self._local = local
        self._allowed_clients = allowed_clients
        self._look_ahead = look_ahead
        self._outage = host.outage
        self._handover = Handover.current()
        # The last outage during which a check timed out waiting for the cluster.
        self._outage_waited_out: Outage | None = None
        self.verdicts = Verdicts(host.name)

    def decide(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Decide a packed batch without blocking. `on_decided` receives each mail once, on any thread."""
        self.adopt_or(self._decide_by_records, batch, on_decided)

    @property
    def has_outage(self) -> bool:
        """Whether the cluster is known to be unavailable."""
        return self._outage() is not None

    @property
    def is_between_clusters(self) -> bool:
        """Whether the host is about to change its node, so that its own table decides what the cluster does not.

        Such a verdict is no fallback: the table stays with the host, and the next node merges it into its cluster.
        """
        return self._handover.is_changing

    def adopt_or(self, decide: _Decide, batch: MailBatch, on_decided: OnDecided) -> None:
        """Pass the mails that have an inherited record, and hand the others to `decide`."""
        if any(batch.inherited_keys):
            make_request = partial(self._packer.request_at, batch)
            on_adopted = partial(self._on_adopted, decide, batch, on_decided)
            self._inherited.adopt(batch.commands, batch.inherited_keys, make_request, on_adopted)
        else:
            decide(batch, on_decided)

    def _on_adopted(self, decide: _Decide, batch: MailBatch, on_decided: OnDecided, adopted: Sequence[int]) -> None:
        if adopted:
            on_decided(batch.part(adopted), [INHERITED] * len(adopted))
            batch = batch.without(adopted)
        if batch.mails:
            decide(batch, on_decided)

    def _decide_by_records(self, batch: MailBatch, on_decided: OnDecided) -> None:
        local = self._local
        if not batch.current.replicate:
            error_if_full = Unavailable("the node's own table cannot accept more checks", subject=self._host.name)
            self._decide_locally(batch, on_decided, [error_if_full] * len(batch.mails))
        elif local is not None and local.may_have_records:
            self._merge_and_propose(local, batch, on_decided)
        else:
            self._propose(batch, on_decided)

    # Decisions by the cluster.

    def _merge_and_propose(self, local: LocalDecisions, batch: MailBatch, on_decided: OnDecided) -> None:
        """Propose the checks. If a check's triplet has a local record, that record is merged first."""

        def on_merged(one: MailBatch, error: RaftclusterError | None) -> None:
            if error is None:
                self._propose(one, on_decided)
            else:
                self._without_cluster(one, on_decided, [error])

        unmerged = [at for at, command in enumerate(batch.commands) if local.may_have(command[KEY_AT])]
        if len(unmerged) < len(batch.mails):
            self._propose(batch.without(unmerged), on_decided)
        merged_by = time.monotonic() + self.seconds_to_wait(batch.current, seconds_until(batch.end))
        for at in unmerged:
            local.merge_first(batch.commands[at][KEY_AT], merged_by, partial(on_merged, batch.part([at])))

    def _propose(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Submit the commands to the cluster, in one operation."""
        if self._look_ahead is not None:
            self._look_ahead.schedule(batch)
        on_results = partial(self._on_results, batch, on_decided)
        ids = batch.request_ids if any(batch.request_ids) else None
        try:
            seconds = self.seconds_to_wait(batch.current, seconds_until(batch.end))
            submit_many(self._host, NAME, batch.commands, on_results, ids=ids, deadline=seconds)
        except RaftclusterError as error:
            count = len(batch.mails)
            on_results([None] * count, {at: copy(error) for at in range(count)})

    def seconds_to_wait(self, current: SettingsRevision, deadline: float) -> float:
        """Return how many seconds of its `deadline` a check waits for the cluster.

        A check is submitted even if waiting is pointless. Its answer then comes from the tick thread like any other, so
        that a callback that submits the next check does not recurse.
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

    def _on_results(self, batch: MailBatch, on_decided: OnDecided, results: list[Value], errors: Errors) -> None:
        """Process the cluster's results. Runs on the tick thread, where a read does not block."""
        batch.has_results = True
        verdicts = self.verdicts.of_results(batch, results)
        if any(verdicts):
            self._settings.confirm(batch.current)
            self._allowed_clients.note_results(batch.commands, results)
        if all(verdicts):
            on_decided(batch, cast("list[Verdict]", verdicts))
            return
        outcomes = [verdict or errors.get(at) or self._outdated(results[at]) for at, verdict in enumerate(verdicts)]
        failed = sorted(at for at, error in errors.items() if isinstance(error, CANNOT_DECIDE))
        if len(failed) < len(outcomes):
            on_decided(batch.without(failed), [each for each in outcomes if not isinstance(each, CANNOT_DECIDE)])
        if failed:
            self._without_cluster(batch.part(failed), on_decided, [errors[at] for at in failed])

    def _outdated(self, result: Value) -> Outdated:
        _, revision, changes = result
        return Outdated(self._settings.adopt(revision, changes), is_id_used=True)

    # Fallback when the cluster does not decide.

    def _without_cluster(self, batch: MailBatch, on_decided: OnDecided, errors: Sequence[RaftclusterError]) -> None:
        """Decide according to `on_unavailable`. `errors` holds, for each mail, why the cluster did not decide it.

        This may wait for the tick thread.
        """
        outage = self._outage()
        if outage is not None and time.monotonic() - outage.since >= limits.OUTAGE_SECONDS:
            self._outage_waited_out = outage  # A majority that has only just returned gets time for its election.
        current = self._settings.refresh()
        settings = current.settings
        if settings.replicate and settings.on_unavailable != "local" and not self.is_between_clusters:
            action = settings.without_cluster()
            verdicts = [
                self.verdicts.undecided(settings, action, mail, error.code)
                for mail, error in zip(batch.mails, errors, strict=True)
            ]
            on_decided(batch, verdicts)
            return
        if current.revision != batch.current.revision:
            batch = batch.under(current, batch.request_ids)
            self._packer.pack(batch)
        self._decide_locally(batch, on_decided, errors, has_cluster_failed=True)

    def shed(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Decide a batch that found no room in time, without the cluster. This may wait for the tick thread."""
        self.adopt_or(self._without_room, batch, on_decided)

    def _without_room(self, batch: MailBatch, on_decided: OnDecided) -> None:
        error = Unavailable("the node is overloaded", subject=self._host.name)
        self._without_cluster(batch, on_decided, [error] * len(batch.mails))

    def overdue(self, mail: Mail, reason: str = OutcomeUnknown.code) -> Verdict:
        """Immediately return the degraded verdict for a check that the node cannot decide in time.

        That happens if the tick thread or the disk hangs, or if the settings or the lists are not available yet.
        """
        known = self._settings.known
        if known is None:
            return WITHOUT_SETTINGS
        return self.verdicts.undecided(known.settings, known.settings.without_cluster(), mail, reason)

    # Decisions by this node's own table.

    def _decide_locally(
        self,
        batch: MailBatch,
        on_decided: OnDecided,
        errors: Sequence[RaftclusterError],
        *,
        has_cluster_failed: bool = False,
    ) -> None:
        """Decide using this node's own table.

        If the table cannot decide a mail, for example because the table is full, the mail gets a degraded verdict. Its
        reason comes from the corresponding item in `errors`.
        """
        lists = []
        for start in range(0, len(batch.mails), GROUP):
            ats = range(start, min(start + GROUP, len(batch.mails)))
            group = batch.part(ats)
            on_outcomes = partial(self._on_local_outcomes, group, on_decided, pick(errors, ats), has_cluster_failed)
            lists.append(CheckList(len(ats), partial(self._packer.request_at, group), on_outcomes))
        if self._local is not None:
            self._local.decide(lists)
            return
        for each in lists:
            each.on_decided([None] * each.size)

    def _on_local_outcomes(
        self,
        batch: MailBatch,
        on_decided: OnDecided,
        errors: Sequence[RaftclusterError],
        has_cluster_failed: bool,
        local_outcomes: Sequence[LocalOutcome] | SettingsRevision,
    ) -> None:
        if isinstance(local_outcomes, SettingsRevision):
            current = self._settings.adopt(local_outcomes.revision, local_outcomes.changes)
            if has_cluster_failed:  # No time is left to re-run the checks through the cluster.
                self._without_cluster(batch, on_decided, errors)
            else:
                on_decided(batch, [Outdated(current, is_id_used=False)] * len(batch.mails))
            return
        current = batch.current
        if_full: Action = PASS if current.settings.training else DEFER
        outcomes: list[Outcome] = []
        is_final = self.is_between_clusters
        for mail, command, error, outcome in zip(batch.mails, batch.commands, errors, local_outcomes, strict=True):
            if isinstance(outcome, CheckOutcome):
                outcomes.append(self.verdicts.of_own_table(current, mail, command, outcome, is_final=is_final))
            else:
                outcomes.append(self.verdicts.undecided(current.settings, if_full, mail, error.code))
        on_decided(batch, outcomes)
