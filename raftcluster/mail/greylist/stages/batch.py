"""The batch of mails that the stages pass along, and the possible outcomes for a mail."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.dns.results import Lookup
from raftcluster.mail.greylist.findings import Findings
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.verdict import Verdict


def _not_started(indexes: Sequence[int], answers: Sequence[Answer]) -> None:
    raise AssertionError("a batch was answered before it was started")


@dataclass(slots=True)
class MailBatch:
    """Mails to be decided under one revision of the settings, with one deadline.

    The sequences are parallel, with one item per mail. An index into them is called `at`, and a mail's index in the
    caller's list is in `indexes`. The two differ once a mail has left the batch.
    """

    # Set by stage 1, which creates the batch.
    current: SettingsRevision
    indexes: Sequence[int]
    mails: Sequence[Mail]
    findings: Sequence[Findings]

    # Filled in by stage 2.
    commands: Sequence[bytes] = ()
    request_ids: Sequence[bytes | None] = ()
    """Each mail's request id, or None if its caller did not name the SMTP transaction."""
    inherited_keys: Sequence[Sequence[bytes]] = ()
    """For each mail, the keys under which a previous greylister may have stored it.

    Empty at a site that had no previous greylister.
    """

    # Set when the batch is started.
    on_answers: OnAnswers = _not_started
    """Callback that receives the final answers. Each mail's index is passed to it once."""
    end: float = 0.0
    """The `time.monotonic()` value at which the deadline expires."""

    # Filled in during stage 3.
    lookups: Sequence[Lookup | None] = ()
    """For each mail, the DNS lookup that `look_ahead` has begun for it. Empty if it has begun none."""
    has_results: bool = False
    """Whether the cluster has answered or failed, so that it is too late to look ahead."""

    def part(self, ats: Sequence[int]) -> MailBatch:
        """Return a batch of the mails at these ascending indexes. This batch must already be packed."""
        if len(ats) == len(self.mails):
            return self
        return MailBatch(
            self.current,
            pick(self.indexes, ats),
            pick(self.mails, ats),
            pick(self.findings, ats),
            pick(self.commands, ats),
            pick(self.request_ids, ats),
            self.inherited_keys and pick(self.inherited_keys, ats),
            self.on_answers,
            self.end,
            self.lookups and pick(self.lookups, ats),
        )

    def without(self, ats: Sequence[int]) -> MailBatch:
        """Return a batch of all mails but those at these indexes. It may be empty."""
        left_out = set(ats)
        return self.part([at for at in range(len(self.mails)) if at not in left_out])

    def under(self, current: SettingsRevision, request_ids: Sequence[bytes | None]) -> MailBatch:
        """Return a batch of the same mails under different settings. The new batch must be packed again.

        An SPF result may mean something else under those settings, so `is_spf_open` is set for each mail, which makes a
        deferral consult DNS again.
        """
        findings = [
            each._replace(request_id=request_id, is_spf_open=True)
            for each, request_id in zip(self.findings, request_ids, strict=True)
        ]
        return MailBatch(current, self.indexes, self.mails, findings, on_answers=self.on_answers, end=self.end)


class Outdated(NamedTuple):
    """The outcome of a check that must be re-run, because it was packed under settings older than `current`."""

    current: SettingsRevision
    is_id_used: bool
    """Whether this outcome came from the cluster, which would return it again for the same request id."""


Outcome = Verdict | Outdated | RaftclusterError
"""The result of stage 3 for one mail.

It is an error only if `on_unavailable` cannot turn that error into a verdict, as with `Forked`.
"""
OnDecided = Callable[[MailBatch, Sequence[Outcome]], None]
"""Callback that receives a batch or part of one, with the outcome of each of its mails."""


class Deciding(Protocol):
    """The interface of stage 3, implemented by `Decider` and by the dry run of `explain`."""

    def decide(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Decide a packed batch without blocking. `on_decided` receives each mail once, on any thread."""

    def overdue(self, mail: Mail) -> Verdict:
        """Immediately return the degraded verdict for a mail that the node cannot decide in time."""


def pick[T](items: Sequence[T], ats: Sequence[int]) -> Sequence[T]:
    """Return the items at these ascending indexes."""
    return items if len(ats) == len(items) else [items[at] for at in ats]
