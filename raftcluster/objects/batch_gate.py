"""Keeps batches out of the log until their feature is enabled, and enables it when the first one comes."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

from raftcluster.errors import RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.host import Proposal
from raftcluster.internal.supervision import SupervisedPart
from raftcluster.objects.batch_command import FEATURE

Submit = Callable[[Proposal], None]

ATTEMPT_SECONDS: Final = 0.1
"""One attempt to enable the feature waits this long, so that the deadlines of the held batches are kept."""


class EnableFeature(Protocol):
    """The type of `Members.enable_feature`."""

    def __call__(self, name: str, *, deadline: float) -> None: ...


class BatchGate:
    """Holds a node's batches until it has seen the feature enabled. Other commands do not wait for them.

    Any thread may call it. While batches are held, it runs the thread `raftcluster-batches`.
    """

    def __init__(self, enable_feature: EnableFeature, refuse: Callable[[Proposal, RaftclusterError], None]) -> None:
        """Prepare the gate. `refuse` fails a command that was not sent."""
        self._enable_feature = enable_feature
        self._refuse = refuse
        self._is_open = False
        self._held: list[tuple[Proposal, Submit]] = []
        self._supervised = SupervisedPart("raftcluster-batches")
        """The work is not retried after a defect, because that might send a command which was refused."""
        self._lock = threading.RLock()  # A signal's handler may make a call within a call.
        """This lock guards `_is_open` and `_held`. The thread runs exactly while that is not empty."""

    def submit(self, proposal: Proposal, then: Submit) -> None:
        """Pass the batch to `then`, at once or when the feature is enabled. Raises `Unavailable` if too many wait."""
        with self._lock:
            if not self._is_open:
                if len(self._held) >= limits.PENDING_COMMANDS:
                    raise Unavailable(f"too many batches wait for {FEATURE}", subject=FEATURE, remedy="ask again")
                if not self._held:
                    self._supervised.new_thread(self._run).start()
                self._held.append((proposal, then))
                return
        then(proposal)

    # ---- on the gate's thread

    def _run(self) -> None:
        """Try to enable the feature, until no batch is left."""
        is_holding = True
        while is_holding:
            try:
                self._enable_feature(FEATURE, deadline=ATTEMPT_SECONDS)
            except RaftclusterError as error:
                is_holding = self._refuse_ended(error)
            else:
                is_holding = self._pass_on()

    def _pass_on(self) -> bool:
        """Send the held batches in their order. Returns True if more have come meanwhile, and else opens the gate."""
        with self._lock:
            held = list(self._held)
        for proposal, then in held:
            try:
                then(proposal)
            except RaftclusterError as error:
                self._refuse(proposal, error)
        with self._lock:
            del self._held[: len(held)]
            self._is_open = not self._held
            return not self._is_open

    def _refuse_ended(self, error: RaftclusterError) -> bool:
        """Fail the batches that cannot wait for another attempt. Returns whether any are left."""
        is_missing = error.code == "feature-missing"
        next_answer = time.monotonic() + ATTEMPT_SECONDS
        with self._lock:
            ended = [each for each, _ in self._held if not is_missing or each.end <= next_answer]
            self._held = [(each, then) for each, then in self._held if is_missing and each.end > next_answer]
            is_holding = bool(self._held)
        for proposal in ended:
            self._refuse(proposal, _for_caller(error))
        return is_holding


def _for_caller(error: RaftclusterError) -> RaftclusterError:
    """Return the error of a batch that was not sent, because the attempt to enable the feature has raised `error`."""
    if isinstance(error, Rejected):
        return error
    return Unavailable(f"{FEATURE} could not be enabled: {error.message}", subject=error.subject, remedy="ask again")
