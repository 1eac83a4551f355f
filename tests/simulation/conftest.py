"""Undo a simulation's changes to the process after each test: other tests run real nodes, and read logs."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from raftcluster.consensus.send_times import SendTimes
from raftcluster.notifications import machine as notifications_machine


@pytest.fixture(autouse=True)
def restore_global_state() -> Iterator[None]:
    """Restore the notification limit and the log levels."""
    kept = notifications_machine.NOTIFICATIONS
    yield
    notifications_machine.NOTIFICATIONS = kept  # type: ignore[misc]
    for name in ("raftcluster", "pysyncobj"):
        logging.getLogger(name).setLevel(logging.NOTSET)


@pytest.fixture
def upkeep_in_every_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the replicas' upkeep in every step, as on an idle node.

    A seed replays a run only under the timing with which it was found. This is for seeds whose runs are so rare that
    a long search has found no replacement.
    """
    monkeypatch.setattr("raftcluster.internal.limits.UPKEEP_SECONDS", 0)


@pytest.fixture
def without_round_trips(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep followers from asking for a read index by themselves, for named seeds that were found without that.

    Each message draws random numbers, so any further one makes a seed play a different run.
    """
    monkeypatch.setattr(SendTimes, "is_round_trip_due", lambda self, now: False)
