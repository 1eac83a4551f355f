"""Batching of single checks, between stages 2 and 3.

Each caller screens and packs its mail on its own thread. The checks that accumulate until the next turn of the tick
thread then share one operation in the log, and one pass through the later stages.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.system import forks
from raftcluster.internal.waiting.flags import Doorbell
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.stages.answer_sheet import ONLY, OnAnswers
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.mail.greylist.stages.overdue import OverdueWatch, cluster_seconds, node_seconds
from raftcluster.mail.greylist.stages.pipeline import Pipeline
from raftcluster.mail.greylist.stages.stage1_screen import SortedOut
from raftcluster.mail.greylist.stages.stage5_answer import Answering
from raftcluster.mail.greylist.stages.waiting_room import WaitingRoom
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE, Verdict

FLUSH_SECONDS: Final = 0.5
"""Timeout after which the `OverdueWatch` starts the collected checks, if the tick thread has not done so."""
STEP_SECONDS: Final = 0.02
"""Granularity at which the deadlines of single checks are grouped.

Checks whose deadlines fall in the same step can share a batch, which gets the deadline of its first check.
"""

_Group = tuple[SettingsRevision, str | None, float]
"""Batching key of a check: its settings, its source, and the step in which its deadline falls."""
_Single = tuple[MailBatch, OnAnswers, float, float]
"""A collected check: its batch of one, its callback, the time of the call, and its deadline."""


class Collector:
    """The entry point for single checks, which batches them and enforces their deadlines. Callable from any thread."""

    def __init__(
        self,
        catch_up: Callable[[], SettingsRevision],
        pipeline: Pipeline,
        room: WaitingRoom,
        answering: Answering,
        watch: OverdueWatch,
        call_soon: Callable[[Callable[[], None]], None],
    ) -> None:
        """Create a collector that feeds `pipeline`.

        `catch_up` refreshes stale state and returns the settings. `call_soon` runs work on the tick thread.
        """
        self._catch_up = catch_up
        self._pipeline = pipeline
        self._room = room
        self._answering = answering
        self._watch = watch
        self._call_soon = call_soon
        self._reset_queue()
        forks.on_fork(self, Collector._reset_queue)

    def _reset_queue(self) -> None:
        self._collected: deque[tuple[_Group, _Single]] = deque()
        self._bell = Doorbell(self._schedule_flush)

    def submit(
        self, callback: OnAnswers, mails: list[Mail], source: str | None, began: float, deadline: float
    ) -> Verdict | None:
        """Check a list of one mail, whose caller asked at the `time.monotonic` value `began`.

        The verdict of an exempt mail is recorded and returned. Raises `Rejected` for an invalid mail, and `Forked` in a
        forked process. In these cases, the callback is not called.
        """
        current = self._catch_up()
        batch, sorted_out = self._pipeline.prepare(current, mails)
        if not sorted_out:
            self._room.give_way(1)
            group = (current, source, (began + deadline) // STEP_SECONDS)
            self._collected.append((group, (batch, callback, began, deadline)))
            self._bell.ring()
        elif isinstance(ruling := sorted_out[0], RaftclusterError):
            raise ruling
        elif isinstance(ruling, Verdict):
            self._pipeline.count_exempt([ruling])
            self._answering.note_answered(began)
            if source:
                self._answering.record(mails, ONLY, (ruling,), source)
            return ruling
        else:
            self._start(batch, sorted_out, mails, (callback,), source, began, deadline)
        return None

    def _schedule_flush(self) -> None:
        self._watch.add(self._flush, time.monotonic() + FLUSH_SECONDS)
        try:
            self._call_soon(self._flush)
        except CANNOT_DECIDE:
            self._flush()
        except RaftclusterError:
            self._reset_queue()
            raise

    def _flush(self) -> None:
        """Start the collected checks. Several threads may do so concurrently if the tick thread hangs or has exited."""
        self._watch.remove(self._flush)
        self._bell.answer()
        groups: dict[_Group, list[_Single]] = {}
        take = self._collected.popleft
        for _ in range(len(self._collected)):
            try:
                group, single = take()
            except IndexError:
                break
            groups.setdefault(group, []).append(single)
        for (_, source, _), singles in groups.items():
            batch, callback, began, deadline = singles[0]
            callbacks: Sequence[OnAnswers] = (callback,)
            if len(singles) > 1:
                batches, callbacks, _, _ = zip(*singles, strict=True)
                batch = _joined(batches)
            self._start(batch, {}, batch.mails, callbacks, source, began, deadline)

    def _start(
        self,
        batch: MailBatch,
        sorted_out: SortedOut,
        mails: Sequence[Mail],
        callbacks: Sequence[OnAnswers],
        source: str | None,
        began: float,
        deadline: float,
    ) -> None:
        answer = partial(self._answering.answer_singles, callbacks)
        watched = self._watch.mails(mails, partial(self._answering.answer_list, answer, mails, source, began))
        self._pipeline.start(batch, sorted_out, watched.put, began + cluster_seconds(deadline), self._room.decide)
        watched.watch_until(began + node_seconds(deadline))


def _joined(singles: Sequence[MailBatch]) -> MailBatch:
    """Merge several packed single-mail batches into one batch."""
    return MailBatch(
        singles[0].current,
        range(len(singles)),
        [each.mails[0] for each in singles],
        [each.findings[0] for each in singles],
        [each.commands[0] for each in singles],
        [each.request_ids[0] for each in singles],
        singles[0].inherited_keys and [each.inherited_keys[0] for each in singles],
    )
