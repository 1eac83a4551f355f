"""Lets long work report its progress often, while its user sees a line only now and then."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

PROGRESS_SECONDS: Final = 5.0


def occasionally(show: Callable[[str], None]) -> Callable[[str], None]:
    """Return a function that passes a text on to `show` every `PROGRESS_SECONDS`. So short work shows nothing."""
    shown_at = time.monotonic()

    def report(text: str) -> None:
        nonlocal shown_at
        if time.monotonic() >= shown_at + PROGRESS_SECONDS:
            show(text)
            shown_at = time.monotonic()

    return report
