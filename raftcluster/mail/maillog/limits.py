"""Mail log limits shared by several modules. Times are in seconds and sizes in bytes."""

from typing import Final

from raftcluster.internal.limits import KIB

MAILLOG_PAGE_BYTES: Final = 256 * KIB
"""Target size of a page, the unit in which readers fetch the mail log. A page's last line may go beyond it."""
