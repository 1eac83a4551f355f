"""Pre-forked gateways get their verdicts within the default deadline while leaders die. It needs an idle machine."""

from __future__ import annotations

from pathlib import Path

from raftcluster.internal import limits
from tests.e2e.gateways import greylist_across_killed_leaders


def test_leader_kills_cause_no_degraded_verdict_at_surviving_nodes(tmp_path: Path) -> None:
    greylist_across_killed_leaders(tmp_path, kills=5, deadline=limits.CALL_SECONDS, processes=[150, 150, 150])
