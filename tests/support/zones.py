"""The time zone of the test's process."""

from __future__ import annotations

import time
from collections.abc import Generator
from contextlib import contextmanager

import pytest

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
"""As a rule, because a host need not have the database of zones."""


@contextmanager
def zone(name: str) -> Generator[None]:
    """Run with this `TZ`."""
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", name)
            time.tzset()
            yield
    finally:
        time.tzset()
