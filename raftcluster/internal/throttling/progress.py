"""Throttles progress messages, so that long-running work can report often while the user only sees a few lines."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

PROGRESS_SECONDS: Final = 5.0


def occasionally(show: Callable[[str], None]) -> Callable[[str], None]:
    """Wrap `show` so that it is called at most every `PROGRESS_SECONDS`. Work that ends sooner shows nothing."""
    shown_at = time.monotonic()

    def report(text: str) -> None:
        nonlocal shown_at
        if time.monotonic() >= shown_at + PROGRESS_SECONDS:
            show(text)
            shown_at = time.monotonic()

    return report
