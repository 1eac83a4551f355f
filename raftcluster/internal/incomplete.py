"""Bulk calls, which return a report if all went well, and otherwise raise `Incomplete` with that report."""

from collections.abc import Callable
from typing import cast

from raftcluster.errors import Incomplete


def incomplete(result: object, message: str, *, subject: str, remedy: str) -> Incomplete:
    """Return the error for a bulk call whose report is `result`."""
    error = Incomplete(message, subject=subject, remedy=remedy)
    error.result = result
    return error


def report_of[**P, T](call: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> T:
    """Make a bulk call, and return its report even if it is incomplete. The caller must pass on what is missing."""
    try:
        return call(*arguments, **named)
    except Incomplete as error:
        return cast(T, error.result)
