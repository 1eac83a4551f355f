"""Real nodes lose no acknowledged write when a power cut discards unsynced data."""

from pathlib import Path

import pytest

from tests.chaos.power import run, run_with_ignored_syncs
from tests.support.crashes.account import LOST
from tests.support.helpers import SEED

SECONDS = 20.0


@pytest.mark.timeout(600)
def test_power_loss_never_loses_acknowledged_writes(tmp_path: Path) -> None:
    outcome = run(tmp_path, SEED, SECONDS, print)
    print(*outcome.report_lines(), sep="\n")
    assert outcome.problems == []
    assert outcome.shortcomings() == []


@pytest.mark.nightly
def test_checker_detects_data_loss_on_disks_that_ignore_fsync(tmp_path: Path) -> None:
    found = run_with_ignored_syncs(tmp_path, SEED)
    assert any(LOST in text for text in found)
