"""Pre-forked gateways get their verdicts within the default deadline while leaders die. It needs an idle machine."""

from pathlib import Path

import pytest

from raftcluster.internal import limits
from tests.e2e.gateways import greylist_across_killed_leaders

pytestmark = pytest.mark.nightly(part="chaos")


def test_greylisting_continues_when_leaders_are_repeatedly_killed(tmp_path: Path) -> None:
    greylist_across_killed_leaders(tmp_path, kills=5, deadline=limits.CALL_SECONDS, processes=[150, 150, 150])
