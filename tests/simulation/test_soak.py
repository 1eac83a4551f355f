"""A short run of the virtual soak test, and tests of how it measures growth."""

import pytest

from tests.long.soak.virtual import VirtualSoak, grew, reachable
from tests.simulation.process import machines
from tests.simulation.scheduler import Scheduler


def test_leak_check_counts_nested_objects() -> None:
    rows: list[object] = [[], {}, "a", b"b" * 1000]
    count, size = reachable(rows)
    assert count == 5
    assert size > 1000
    rows += [[number] for number in range(300)]
    assert reachable(rows)[0] - count >= 300
    assert reachable([Scheduler("any"), machines, rows])[0] == reachable(rows)[0] + 1


@pytest.mark.slow
def test_soak_test_collects_metrics_from_every_replica() -> None:
    soak = VirtualSoak(1)
    outputs: list[str] = []
    soak.run(0.05, outputs.append, every=60.0)
    assert len(outputs) == 3
    assert soak.events["decided"] > 30
    assert soak.events["undecided"] == 0
    for rows in soak.samples.values():
        assert len(rows) == 3
        assert rows[0]["objects"] > 200, "checks of new triplets come in"
        assert rows[2]["rows"] > rows[0]["rows"], "checks of new triplets come in"


def test_growth_check_reports_a_leak_but_ignores_growth_during_warm_up() -> None:
    level = {"objects": 5000, "bytes": 400_000, "rows": 3000}
    rising = [{name: min(value, value * n // 10) for name, value in level.items()} for n in range(48)]
    assert list(grew({"n1": rising})) == []
    for name in level:
        leaking = [{**level, name: level[name] + n * level[name] // 50} for n in range(48)]
        assert len(found := list(grew({"n1": rising, "n2": leaking}))) == 1
        assert f"{name} of n2 grew" in found[0]
