"""Gate that keeps batches out of the log until their feature is enabled."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

from raftcluster.errors import RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.concurrency.supervision import SupervisedPart
from raftcluster.internal.host import Proposal
from raftcluster.objects.batch_command import FEATURE

Submit = Callable[[Proposal], None]

ATTEMPT_SECONDS: Final = 0.1
"""Timeout of one wait for the feature. It is short, so that held batches do not overrun their deadlines."""


class EnableFeature(Protocol):
    """The type of `Members.enable_feature`."""

    def __call__(self, name: str, *, deadline: float) -> None: ...


class BatchGate:
    """Holds a node's batches until the cluster has enabled the batch feature. Other commands are not delayed.

    Thread-safe. The thread `raftcluster-batches` runs while any batches are held.
    """

    def __init__(self, enable_feature: EnableFeature, refuse: Callable[[Proposal, RaftclusterError], None]) -> None:
        """Create a closed gate. `refuse` is called to fail a command that was not sent."""
        self._enable_feature = enable_feature
        self._refuse = refuse
        self._is_open = False
        self._held: list[tuple[Proposal, Submit]] = []
        # No restart after an unexpected exception: a retry might send a command that was already refused.
        self._supervised = SupervisedPart("raftcluster-batches")
        # Guards `_is_open` and `_held`. The thread runs if and only if `_held` is not empty.
        self._lock = threading.RLock()  # Reentrant, because a signal handler may make a nested call.

    def submit(self, proposal: Proposal, then: Submit) -> None:
        """Pass the batch to the callback `then` as soon as the batch feature is enabled.

        Raises `Unavailable` if too many batches are held.
        """
        with self._lock:
            if not self._is_open:
                if len(self._held) >= limits.PENDING_COMMANDS:
                    raise Unavailable(
                        f"too many batches are waiting for {FEATURE}", subject=FEATURE, remedy="try again"
                    )
                if not self._held:
                    self._supervised.new_thread(self._run).start()
                self._held.append((proposal, then))
                return
        then(proposal)

    # ---- on the gate's thread

    def _run(self) -> None:
        """Keep waiting for the feature until no batches are held."""
        is_holding = True
        while is_holding:
            try:
                self._enable_feature(FEATURE, deadline=ATTEMPT_SECONDS)
            except RaftclusterError as error:
                is_holding = self._handle_failure(error)
            else:
                is_holding = self._send_held()

    def _send_held(self) -> bool:
        """Send the held batches in order. Return True if more arrived meanwhile; otherwise open the gate."""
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

    def _handle_failure(self, error: RaftclusterError) -> bool:
        """Handle a failed wait for the feature, and return whether any batches are still held.

        After `feature-missing`, a batch fails only if its deadline leaves no time for another attempt. After any other
        `error`, all held batches fail.
        """
        is_missing = error.code == "feature-missing"
        next_attempt_end = time.monotonic() + ATTEMPT_SECONDS
        with self._lock:
            ended = [each for each, _ in self._held if not is_missing or each.end <= next_attempt_end]
            self._held = [(each, then) for each, then in self._held if is_missing and each.end > next_attempt_end]
            is_holding = bool(self._held)
        for proposal in ended:
            self._refuse(proposal, _for_caller(error))
        return is_holding


def _for_caller(error: RaftclusterError) -> RaftclusterError:
    """Return the error for a batch that was not sent because waiting for the feature failed with `error`."""
    if isinstance(error, Rejected):
        return error
    return Unavailable(f"{FEATURE} could not be enabled: {error.message}", subject=error.subject, remedy="try again")
