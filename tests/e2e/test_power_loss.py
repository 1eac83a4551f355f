"""Real nodes on disks that lose what was not synced: nothing acknowledged goes with the power."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.power import lying, run
from tests.support.crashes.account import LOST
from tests.support.helpers import SEED

SECONDS = 20.0


@pytest.mark.timeout(600)
def test_power_loss_anywhere_at_any_moment_costs_nothing_that_was_acknowledged(tmp_path: Path) -> None:
    outcome = run(tmp_path, SEED, SECONDS, print)
    print(*outcome.told(), sep="\n")
    assert outcome.problems == []
    assert outcome.shortcomings() == []


def test_disks_that_lie_are_found_out(tmp_path: Path) -> None:
    found = lying(tmp_path, SEED)
    assert any(LOST in text for text in found)
