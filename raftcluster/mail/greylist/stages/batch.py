"""The list of mails that the stages hand on, and what they can make of a mail."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol, TypeVar

from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.request import Findings
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.verdict import Verdict

T = TypeVar("T")


def _not_started(places: Sequence[int], answers: Sequence[Answer]) -> None:
    raise AssertionError("a batch was answered before it was started")


@dataclass(slots=True)
class MailBatch:
    """Mails that are to be decided under one revision of the settings, by one deadline.

    Each sequence has an item for each mail. An index into them is called `at`, and a mail's index in the caller's list
    is its `place`. The two differ once a mail has left the batch.
    """

    # Stage 1 makes the batch with these fields.
    current: SettingsRevision
    places: Sequence[int]
    mails: Sequence[Mail]
    findings: Sequence[Findings]

    # Stage 2 fills these in.
    commands: Sequence[bytes] = ()
    request_ids: Sequence[bytes | None] = ()
    """A mail has a request id if its caller has named the SMTP transaction."""
    inherited_keys: Sequence[Sequence[bytes]] = ()
    """These are the keys under which a previous greylister may have stored each mail.

    At a site that has had none, this sequence stays empty.
    """

    # These are set when the batch is started.
    on_answers: OnAnswers = _not_started
    """This callback gets each place once, with its final answer."""
    end: float = 0.0
    """The deadline is over at this moment of `time.monotonic()`."""

    def part(self, ats: Sequence[int]) -> MailBatch:
        """Return a batch of the mails at these ascending indexes. This batch must be packed."""
        if len(ats) == len(self.mails):
            return self
        return MailBatch(
            self.current,
            pick(self.places, ats),
            pick(self.mails, ats),
            pick(self.findings, ats),
            pick(self.commands, ats),
            pick(self.request_ids, ats),
            self.inherited_keys and pick(self.inherited_keys, ats),
            self.on_answers,
            self.end,
        )

    def without(self, ats: Sequence[int]) -> MailBatch:
        """Return a batch of all mails but those at these indexes. It may be empty."""
        left_out = set(ats)
        return self.part([at for at in range(len(self.mails)) if at not in left_out])

    def under(self, current: SettingsRevision, request_ids: Sequence[bytes | None]) -> MailBatch:
        """Return a batch of the same mails under other settings. It has to be packed again.

        An SPF result may mean something else under these settings, so SPF is open again.
        """
        findings = [
            each._replace(request_id=request_id, is_spf_open=True)
            for each, request_id in zip(self.findings, request_ids, strict=True)
        ]
        return MailBatch(current, self.places, self.mails, findings, on_answers=self.on_answers, end=self.end)


class Outdated(NamedTuple):
    """The outcome of a check that was not decided, because it was made under older settings than these."""

    current: SettingsRevision
    is_id_used: bool
    """True if this is the cluster's answer. The cluster would then give it again for the same request id."""


Outcome = Verdict | Outdated | RaftclusterError
"""Stage 3 makes one of these of each mail. An error is one that no setting turns into a verdict, such as `Forked`."""
OnDecided = Callable[[MailBatch, Sequence[Outcome]], None]
"""Receives a batch or a part of it, with the outcome of each of its mails."""


class Deciding(Protocol):
    """Stage 3. This is the `Decider`, or the dry run of `explain`."""

    def decide(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Decide about a packed batch without waiting. `on_decided` gets each mail once, on any thread."""

    def overdue(self, mail: Mail) -> Verdict:
        """Return at once the degraded verdict for a mail that the node cannot decide in time."""


def pick(items: Sequence[T], ats: Sequence[int]) -> Sequence[T]:
    """Return the items at these ascending indexes."""
    return items if len(ats) == len(items) else [items[at] for at in ats]
