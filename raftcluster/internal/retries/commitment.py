"""Keeps the errors of a call with several steps truthful: none says "not applied" once a step has been."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftcluster.errors import Incomplete, InProgress, OutcomeUnknown, Refusal, Rejected, Unavailable

NOT_APPLIED: Final = (Rejected, Unavailable, Refusal)
"""The errors that promise that their call has changed nothing."""


@contextmanager
def committed(change: str) -> Iterator[None]:
    """Wrap the steps that follow the commit of `change`, converting the errors in `NOT_APPLIED` into `InProgress`."""
    try:
        yield
    except NOT_APPLIED as error:
        text = f"{change} is committed, but the command did not finish: {error.message}"
        raise InProgress(text, subject=error.subject, remedy="run the command again") from error


class Parts:
    """Wraps a change that is applied in parts, and converts the errors in `NOT_APPLIED` that follow the first part.

    An outage becomes `OutcomeUnknown`, as in a batch, because callers retry after both. The others become `Incomplete`.
    """

    def __init__(self, change: str) -> None:
        self._change = change
        self.has_begun = False
        """Set this once a part has been applied."""

    def __enter__(self) -> Parts:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self.has_begun and isinstance(error, NOT_APPLIED):
            text = f"{self._change} stopped when a part of it was done: {error.message}"
            truthful = OutcomeUnknown if isinstance(error, Unavailable) else Incomplete
            raise truthful(text, subject=error.subject, remedy=error.remedy or "run the command again") from error
