"""Throttles progress messages, so that long-running work can report often while the user only sees a few lines."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, ParamSpec

P = ParamSpec("P")

PROGRESS_SECONDS: Final = 5.0


def occasionally(show: Callable[[str], None]) -> Callable[[str], None]:
    """Wrap `show` so that it is called at most every `PROGRESS_SECONDS`. Work that ends sooner shows nothing."""
    return at_most_every(PROGRESS_SECONDS, show)


def at_most_every(seconds: float, function: Callable[P, None]) -> Callable[P, None]:
    """Wrap `function` so that calls are dropped for the first `seconds`, and for as long after each one that ran."""
    ran_at = time.monotonic()

    def throttled(*arguments: P.args, **named: P.kwargs) -> None:
        nonlocal ran_at
        if time.monotonic() >= ran_at + seconds:
            function(*arguments, **named)
            ran_at = time.monotonic()

    return throttled
