"""The time zone of the test's process."""

import time
from collections.abc import Generator
from contextlib import contextmanager

import pytest

BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
"""A POSIX TZ rule instead of a name, because the host may lack the time zone database."""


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
