"""Classification of the refusals of membership commands as temporary or final.

The log stores only a rejection's code and text, and both must stay as they are. So a rejection from `apply` or from
another member arrives as a plain `Rejected`, and is classified by its code afterward.
"""

from __future__ import annotations

from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal.error_classes import PASSING_MEMBERSHIP_CODES, recast


def classified(error: Rejected) -> Rejected | TryAgain:
    """Return `error` as a `TryAgain` if its code denotes a temporary condition, and otherwise unchanged."""
    return recast(error, TryAgain) if type(error) is Rejected and error.code in PASSING_MEMBERSHIP_CODES else error
