"""Holds batches, between stages 2 and 3, while the node has as many checks in flight as it can decide in time.

`DeadlineQueue` has the rule. Exempt mail never gets here, and mail that waits for DNS takes no room. The policy server
bypasses the room, so that Postfix never queues behind a program's backlog. Its connections bound its checks, and
`policy.admission` lowers that bound on a slow node.
"""

import math
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.reporting.log_queue import is_library_thread
from raftcluster.internal.system import forks
from raftcluster.internal.throttling.deadline_queue import DeadlineQueue, Ticket
from raftcluster.mail.greylist.stages.batch import MailBatch, OnDecided, Outcome
from raftcluster.mail.greylist.stages.overdue import OverdueWatch
from raftcluster.mail.greylist.stages.stage3_decide import Decider

PAUSE_SECONDS: Final = 20e-6
"""How long a caller pauses for each check that it adds while others wait: about the processor time of a decision."""
MIN_PAUSE_SECONDS: Final = 0.0005
"""Shorter pauses are saved up until they reach this length."""
MAX_PAUSE_SECONDS: Final = 0.005
"""Maximum pause of one call. An event loop may wait as long for the GIL anyway."""

_Work = tuple[MailBatch, OnDecided]


class WaitingRoom:
    """The entrance to stage 3 for the checks of the library and of workers. May be used from any thread."""

    def __init__(
        self,
        decider: Decider,
        watch: OverdueWatch,
        call_soon: Callable[[Callable[[], None]], None],
    ) -> None:
        """Create an empty room. `call_soon` runs work on the tick thread."""
        self._decider = decider
        self._watch = watch
        self._call_soon = call_soon
        self._pause_owed = 0.0
        self._is_closed = False
        self._reset()
        forks.on_fork(self, WaitingRoom._reset)

    def _reset(self) -> None:
        self._lock = threading.RLock()  # Reentrant: a signal handler may make a nested call.
        self._queue: DeadlineQueue[_Work] = DeadlineQueue()
        # One call admits at a time. That keeps the order, and batches that fail immediately cause no recursion.
        self._is_admitting = False

    def give_way(self, count: int) -> None:
        """Pause a caller that is about to add `count` checks, if others are waiting already.

        The tick thread has to regain the GIL after each system call. Callers that never pause would starve it, and
        the node would accept ever more checks while it decides ever fewer. A pause gains nothing during an
        outage, and on one of the library's threads it would delay the answers to others.
        """
        if self._queue.waiting and not is_library_thread() and not self._decider.has_outage:
            self._pause_owed += count * PAUSE_SECONDS
            if (seconds := self._pause_owed) >= MIN_PAUSE_SECONDS:
                self._pause_owed = 0.0
                time.sleep(min(seconds, MAX_PAUSE_SECONDS))

    def decide(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Decide a batch as `Decider.decide` does, once there is room. Degrade it if there is none in time."""
        now = time.monotonic()
        ticket = Ticket((batch, on_decided), len(batch.mails), batch.end)
        with self._lock:
            has_room = not self._is_admitting and self._queue.try_start(ticket, now)
        if has_room:
            self._start(ticket)
        else:  # An inherited record needs no room, and after the wait there may be no time left to look for it.
            self._decider.adopt_or(self._enqueue, batch, on_decided)

    def _enqueue(self, batch: MailBatch, on_decided: OnDecided) -> None:
        batch.inherited_keys = []  # They have been looked up.
        now = time.monotonic()
        ticket = Ticket((batch, on_decided), len(batch.mails), batch.end)
        if batch.current.replicate:
            ticket.end = now + self._decider.seconds_to_wait(batch.current, batch.end - now)
        with self._lock:
            is_queued = not self._is_closed and self._queue.enqueue(ticket, now)
        if is_queued:
            self._watch.add(self._poll, 0.0)
            self._admit()
        else:
            self.shed(batch, on_decided)

    def close(self) -> None:
        """Degrade the waiting checks, and let no further ones wait."""
        self._is_closed = True
        self._expire(math.inf)

    def _start(self, ticket: Ticket[_Work]) -> None:
        try:
            self._decider.decide(ticket.work[0], partial(self._on_decided, ticket))
        except BaseException:
            with self._lock:
                self._queue.release(ticket, ticket.size, time.monotonic())
            raise

    def _on_decided(self, ticket: Ticket[_Work], part: MailBatch, outcomes: Sequence[Outcome]) -> None:
        with self._lock:
            self._queue.release(ticket, len(outcomes), time.monotonic())
        ticket.work[1](part, outcomes)
        if self._queue.waiting:
            self._admit()

    def _admit(self) -> None:
        while True:
            with self._lock:
                if self._is_admitting or not (tickets := self._queue.admit(time.monotonic())):
                    return
                self._is_admitting = True
            remaining = iter(tickets)
            try:
                for ticket in remaining:
                    self._start(ticket)
            finally:
                with self._lock:
                    self._is_admitting = False
                    for ticket in remaining:  # After an exception, they become overdue, and must not keep their room.
                        self._queue.release(ticket, ticket.size, time.monotonic())

    def _poll(self) -> None:
        if self._queue.waiting:
            self._watch.add(self._poll, 0.0)
            self._expire(time.monotonic())
            self._admit()

    def _expire(self, now: float) -> None:
        with self._lock:
            tickets = self._queue.expire(now)
        for ticket in tickets:
            self.shed(*ticket.work)

    def shed(self, batch: MailBatch, on_decided: OnDecided) -> None:
        """Decide a batch without the cluster, and without blocking."""
        shed = partial(self._decider.shed, batch, on_decided)
        try:
            self._call_soon(shed)
        except RaftclusterError:  # The node has stopped, so nothing waits for its tick thread.
            shed()
