"""postgrey and the nodes both sync before they answer, and the benchmark's delay of syncs reaches them."""

from __future__ import annotations

import tempfile
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from benchmarks.support import mail
from benchmarks.support.load import Sample, Window
from benchmarks.throughput import cases, rounds
from tests.support.helpers import SEED

pytestmark = pytest.mark.nightly

DELAY_MS = 50
"""Far above a check's usual time, so that only a delayed sync explains it."""


def measure(name: str, **options: int) -> tuple[rounds.Case, Sample]:
    """Measure a case for a second, with these options of its peer."""
    (case,) = [each for group in cases.groups().values() for each in group if each.name == name]
    brief = replace(case, seconds=1, warm_up=0, layouts=[partial(case.layouts[0], **options)])
    with tempfile.TemporaryDirectory() as folder:  # The user postgrey cannot reach pytest's directories.
        work = Path(folder)
        work.chmod(0o711)
        mail.write_origins(work / "mail", mail.draw_origins(SEED))
        return next(rounds.measure([brief], 1, Window(0, 0, 0, work / "mail"), work / "data"))


@pytest.mark.parametrize("name", cases.SLOW_CURVE[1])
def test_answer_waits_for_a_delayed_sync(name: str) -> None:
    """As root, postgrey has dropped its privileges by then."""
    case, sample = measure(name, sync_delay_ms=DELAY_MS)
    assert sample.checks
    assert not sample.errors
    assert sample.p50_ms >= DELAY_MS
    assert case.stored != cases.NO_DISK


@pytest.mark.parametrize("name", cases.SLOW_CURVE[1])
def test_published_slow_case_has_the_delay(name: str) -> None:
    _, sample = measure(name)
    assert sample.checks
    assert not sample.errors
    assert sample.p50_ms >= cases.SYNC_DELAY_MS


def test_no_connection_times_out_in_the_listen_queue_of_postgrey() -> None:
    """The client's timeout is 10 s, and a postgrey under load needs far longer to accept 300 connections."""
    _, sample = measure("postgrey-slow-300")
    assert sample.checks
    assert not sample.errors
    assert sample.pause_seconds < 10
