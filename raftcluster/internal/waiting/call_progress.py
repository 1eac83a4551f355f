"""Reports the progress of a long call, so that its caller can tell it from a hung one."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Final

from raftcluster.internal.throttling.progress import at_most_every

REPORT_SECONDS: Final = 0.25
"""Minimum interval between reports. A call that is shorter than this makes none."""

_report: ContextVar[Callable[[], None] | None] = ContextVar("raftcluster.report_progress", default=None)


def note_progress() -> None:
    """Record that this thread's call has advanced, for example by a page of a table or a part of a transfer."""
    if (report := _report.get()) is not None:
        report()


def reporting_progress(report: Callable[[], None]) -> AbstractContextManager[object]:
    """Call `report` periodically for as long as the block keeps advancing."""
    return _report.set(at_most_every(REPORT_SECONDS, report))
