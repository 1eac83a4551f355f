"""Classification of the refusals of membership commands as temporary or final.

The log stores only a rejection's code and text, and both must stay as they are. So a rejection from `apply` or from
another member arrives as a plain `Rejected`, and is classified by its code afterward.
"""

from __future__ import annotations

from typing import Final

from raftcluster.errors import Rejected, TryAgain

_CODES: Final = frozenset(
    [
        "aborted",
        "catching-up",
        "change-under-way",
        "endorsement-needed",
        "generation-under-way",
        "no-quorum",
        "renaming",
        "too-many-tokens",
    ]
)


def try_again(code: str, message: str, *, subject: str = "", remedy: str = "") -> TryAgain:
    """Return a `TryAgain` error with the given stable `code`. For use outside `apply`."""
    error = TryAgain(message, subject=subject, remedy=remedy)
    error.code = code
    return error


def classified(error: Rejected) -> Rejected:
    """Return `error` as a `TryAgain` if its code denotes a temporary condition, and otherwise unchanged."""
    if type(error) is Rejected and error.code in _CODES:
        return try_again(error.code, error.message, subject=error.subject, remedy=error.remedy)
    return error
