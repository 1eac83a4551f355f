"""Mail log limits shared by several modules. Times are in seconds and sizes in bytes."""

from __future__ import annotations

from typing import Final

from raftcluster.internal.limits import KIB

MAILLOG_PAGE_BYTES: Final = 256 * KIB
"""Size of one page of the mail log, the unit in which readers fetch it."""
