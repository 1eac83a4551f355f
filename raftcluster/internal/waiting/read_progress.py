"""Reports the progress of a call that reads the tables page by page, so that its client can tell it from a hung one."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Final

from raftcluster.internal.throttling.progress import at_most_every

REPORT_SECONDS: Final = 0.25
"""Minimum interval between reports. A call that is shorter than this makes none."""

_on_read: ContextVar[Callable[[], None] | None] = ContextVar("raftcluster.on_read", default=None)


def note_read() -> None:
    """Record that this thread starts a read, and has therefore finished its previous one."""
    if (on_read := _on_read.get()) is not None:
        on_read()


def reporting_reads(report: Callable[[], None]) -> AbstractContextManager[object]:
    """Call `report` periodically for as long as the block keeps starting reads."""
    return _on_read.set(at_most_every(REPORT_SECONDS, report))
