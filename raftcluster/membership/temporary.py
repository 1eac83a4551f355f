"""Classification of the refusals of membership commands as temporary or final.

The log stores only a rejection's code and text, and both must stay as they are. So a rejection from `apply` or from
another member arrives as a plain `Rejected`, and is classified by its code afterward.
"""

from __future__ import annotations

from typing import Final

from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal.error_classes import OTHER_CASES, PASSING_MEMBERSHIP_CODES, recast

_REWORDED: Final = {
    "make another one an observer first: raftcluster members role NAME observer": (
        "make another one an observer first: `raftcluster members role NAME observer`"
    ),
    "start it; if it is lost: raftcluster recover on one node, then join the others anew": f"start it; {OTHER_CASES}",
    "start them; if they are lost for good, see: raftcluster recover": f"start them; {OTHER_CASES}",
    "verify the cluster: raftcluster certs verify": "verify the cluster: `raftcluster certs verify`",
}
"""The remedies that the caller gets in place of stored ones."""


def classified(error: Rejected) -> Rejected | TryAgain:
    """Return `error` with today's remedy, and as a `TryAgain` if its code denotes a temporary condition."""
    error.remedy = _REWORDED.get(error.remedy, error.remedy)
    return recast(error, TryAgain) if type(error) is Rejected and error.code in PASSING_MEMBERSHIP_CODES else error
