"""Keeps the errors of a call truthful after its change has been committed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from raftcluster.errors import InProgress, Unavailable


@contextmanager
def committed(change: str) -> Iterator[None]:
    """Wrap the steps that follow the commit of `change`, converting `Unavailable` into `InProgress`.

    `Unavailable` would wrongly tell the caller that nothing was applied.
    """
    try:
        yield
    except Unavailable as error:
        text = f"{change} is committed, but the command did not finish: {error.message}"
        raise InProgress(text, subject=error.subject, remedy="run the command again") from error
