"""The health and catch-up checkers, in a run with a joining host whose snapshot never arrives."""

from collections.abc import Iterable
from typing import Any

import pytest

from raftcluster.consensus.ports import Bounds
from raftcluster.node.alarms import health
from raftcluster.node.alarms.conditions import AlarmCondition, NodeSample
from raftcluster.node.alarms.tracker import AlarmTracker
from tests.simulation.process import Process
from tests.simulation.profiles import Options
from tests.simulation.simulation import Simulation

pytestmark = pytest.mark.slow

OPTIONS = Options(
    voters=1,
    spares=1,
    seconds=24.0,
    faults=("transfer",),
    disks=("fast",),
    healed=5.0,
    heals_under_load=True,
    bounds=Bounds(keep_entries=0),
)


def broken_rules(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(Process, "_fetch", lambda *_: None)
    run = Simulation("endless copy", 1, options=OPTIONS)
    run.scheduler.after(4.0, run.processes["s1"].start)
    return "\n".join(run.run().violations)


def test_node_stuck_waiting_for_a_snapshot_does_not_report_healthy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = broken_rules(monkeypatch)
    assert "s1 has applied" in found
    assert "said OK" not in found


def test_simulation_detects_a_joining_node_that_falsely_claims_to_be_healthy(monkeypatch: pytest.MonkeyPatch) -> None:
    """That release reported OK without evidence of progress, and a joining host ignored its log and its checks."""
    find_progress = AlarmTracker._find_progress

    def unless_joining(tracker: AlarmTracker, sample: NodeSample, *others: Any) -> Iterable[AlarmCondition]:
        return find_progress(tracker, sample, *others) if sample.names else ()

    monkeypatch.setattr(AlarmTracker, "_find_progress", unless_joining)
    monkeypatch.setattr(health, "unfit_reason", lambda status: "")
    assert "s1 said OK, and answered without the cluster" in broken_rules(monkeypatch)


def test_health_stays_ok_during_leadership_transfers() -> None:
    run = Simulation("elections", 1, options=Options(voters=3, faults=("transfer",), disks=("fast",)))
    started_at = run.scheduler.time + 2.0
    assert run.run().violations == []
    assert max(each.replica.engine.term for each in run.processes.values() if each.replica) > 2
    kinds = {each.kind for each in run.health.signs if each.at > started_at}
    assert kinds & {"ok", "not ok"} == {"ok"}
