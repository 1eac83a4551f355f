"""Undo a simulation's changes to the process after each test: other tests run real nodes, and read logs."""

import logging
from collections.abc import Iterator

import pytest

from raftcluster.notifications import machine as notifications_machine


@pytest.fixture(autouse=True)
def restore_global_state() -> Iterator[None]:
    """Restore the notification limit and the log levels."""
    kept = notifications_machine.NOTIFICATIONS
    yield
    notifications_machine.NOTIFICATIONS = kept  # type: ignore[misc]
    for name in ("raftcluster", "pysyncobj"):
        logging.getLogger(name).setLevel(logging.NOTSET)
