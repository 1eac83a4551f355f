"""The health and catch-up checkers detect injected violations, and accept valid histories."""

from itertools import count

import pytest

from tests.checkers import catching_up, health
from tests.checkers.catching_up import Positions
from tests.checkers.health import HealthSample

UNTRUE = [HealthSample(0, "a", "ok"), *(HealthSample(at, "a", "degraded") for at in range(1, 17))]


def test_health_checker_detects_a_node_that_reports_healthy_while_degraded() -> None:
    found = health.violations([*UNTRUE, HealthSample(8, "b", "not ok"), HealthSample(9, "b", "decided")])
    assert found == ["a said OK, and answered without the cluster from 1.0 to 16.0"]


@pytest.mark.parametrize(
    "signs",
    [
        UNTRUE[:-1],
        [*UNTRUE, HealthSample(8, "a", "decided")],
        [*UNTRUE, HealthSample(8, "a", "not ok")],
        UNTRUE[:2] + UNTRUE[-1:],
    ],
    ids=["shorter", "interrupted", "admitted", "paused"],
)
def test_health_checker_accepts_outages_that_are_brief_or_reported(signs: list[HealthSample]) -> None:
    assert health.violations(signs) == []


@pytest.mark.parametrize(("rate", "expected"), [(0, 1), (10, 1), (20, 0)])
def test_member_that_never_catches_up_is_detected(rate: int, expected: int) -> None:
    samples = (Positions(at, {"a": 200 + 10 * at, "b": rate * at}) for at in count())
    assert len(catching_up.violations(samples, 60)) == expected
