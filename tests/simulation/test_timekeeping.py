"""The cluster time checker allows a jump at a change of leader only if there is a reason for it."""

import pytest

from tests.simulation.timekeeping import ClusterTimeChecker, Sample, TimeMetadata

VOTERS = frozenset({"n1", "n2", "n3"})


def violations_after_reelection(stamped: int) -> list[str]:
    """Return the violations found when n1, which led term 5 a second late and restarted, leads term 6.

    For term 6 it has asked n3, which knows only the time of term 4.

    `stamped`: the last term of which a stamp is, or will be, committed.
    """
    violations: list[str] = []
    checker = ClusterTimeChecker(lambda kind, detail: violations.append(f"{kind}: {detail}"))
    checker.on_append("n1", 4, TimeMetadata(10.0, Sample(4, 10.0, 10.0, 1)), 11.0)
    checker.on_leader_start("n1", 5, 11.0, VOTERS, 4)
    checker.on_stamp("n1", 1, 5, 10_000, 11.0, 11.0)
    checker.on_restart("n1")
    checker.on_time_reply("n1", "n3", 6, TimeMetadata(12.0, Sample(4, 10.0, 10.0, 1)), 12.0)
    checker.on_leader_start("n1", 6, 12.0, VOTERS, stamped)
    checker.on_stamp("n1", 2, 6, 12_000, 12.0, 12.0)
    checker.check([(1, 5), (2, 6)])
    return violations


def test_time_checker_allows_a_forward_jump_after_clock_state_is_lost() -> None:
    assert violations_after_reelection(stamped=5) == []


def test_time_checker_reports_an_unexplained_forward_jump() -> None:
    assert [text.partition(":")[0] for text in violations_after_reelection(stamped=4)] == ["time too fast"]


@pytest.mark.parametrize(("jump_ms", "violations"), [(400, []), (600, ["time too fast"])])
def test_time_checker_allows_for_the_drift_since_an_older_leader_was_replaced(
    jump_ms: int, violations: list[str]
) -> None:
    """For ten seconds n2 leads term 5, while n3 still hears n1 in term 4. The two times may differ by 5 % of that."""
    found: list[str] = []
    checker = ClusterTimeChecker(lambda kind, detail: found.append(kind))
    checker.on_append("n2", 4, TimeMetadata(10.0, Sample(4, 10.0, 10.0, 1)), 10.0)
    checker.on_leader_start("n2", 5, 10.0, VOTERS, 4)
    checker.on_stamp("n2", 1, 5, 20_000, 20.0, 20.0)
    checker.on_append("n3", 4, TimeMetadata(20.0, Sample(4, 20.0, 20.0, 1)), 20.0)
    checker.on_leader_start("n3", 6, 20.0, VOTERS, 5)
    checker.on_stamp("n3", 2, 6, 20_000 + jump_ms, 20.0, 20.0)
    checker.check([(1, 5), (2, 6)])
    assert found == violations
