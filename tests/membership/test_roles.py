"""The rules for observers and for changes of role, in the state machine alone."""

import pytest

from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal import limits
from raftcluster.membership.changes import roles
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.trust.generations import MAX_OUTDATED_MS
from tests.support.certificate_simulator import join, joined_by, three_voters
from tests.support.cluster_log import Log, pin


def complete(log: Log) -> None:
    """Complete the pending generation without any response from the observers."""
    number = log.pending().number
    awaited = sorted(log.view.awaited())
    for each in awaited:
        log.apply("csr", number, each, each.encode())
    log.mint()
    log.trust(*awaited)
    log.switch(*awaited)
    log.apply("retire", number)


def renew(log: Log) -> int:
    number = log.apply("rotate", "x", [], True)
    complete(log)
    return int(number)


def with_observer() -> Log:
    """Return three voters with the observer n4."""
    log = join(three_voters(), "n4", observer=True)
    complete(log)
    return log


def test_voters_and_observers_have_separate_limits() -> None:
    log = joined_by()
    for number in range(100, 100 + limits.OBSERVERS):
        join(log, f"n{number}", observer=True)
    for number in range(2, limits.VOTERS + 1):
        join(log, f"n{number}")
    complete(log)
    assert len(log.view.live()) == limits.MEMBERS
    with pytest.raises(Rejected, match="at most 41 observers"):
        join(log, "n200", observer=True)
    with pytest.raises(Rejected, match="at most 9 members"):
        join(log, "n10")
    assert log.refused("role", "n100", "voter") == "full"
    assert log.refused("role", "n2", "observer") == "full"
    for (table, key), row in log.rows.rows.items():
        ClusterMachine().inspect(table, key, row)


def test_observer_cannot_be_promoted_or_sign_a_manifest() -> None:
    log = with_observer()
    assert log.refused("promoted", "n4") == "out-of-order"
    assert log.refused("amend", "x", "n4") == "out-of-order"
    number = log.apply("rotate", "x", [], True)
    for each in ("n1", "n2", "n3"):
        log.apply("csr", number, each, each.encode())
    log.mint()
    assert log.refused("trusted", number, "n4", [b"key", b"signature"]) == "no-voter"


def test_role_change_is_refused_while_another_change_is_in_progress() -> None:
    log = with_observer()
    log.apply("rotate", "x", [], True)
    assert log.refused("role", "n4", "voter") == "generation-under-way"
    assert log.refused("role", "n3", "observer") == "generation-under-way"
    complete(log)
    assert log.apply("role", "n3", "observer") is True
    assert log.apply("role", "n3", "observer") is False
    assert log.refused("role", "n2", "observer") == "change-under-way"
    assert log.refused("leaving", "n2") == "change-under-way"
    assert log.refused("demoted", "n3") == "out-of-order", "the chain still names it"
    assert log.apply("role", "n3", "voter") is True
    assert log.refused("amend-without", "n3") == "out-of-order", "the change was taken back"


def test_demotion_is_refused_while_a_promotion_is_pending() -> None:
    log = join(joined_by("n2"), "n3")
    complete(log)
    log.amend("n3")
    assert log.refused("role", "n1", "observer") == "change-under-way"
    assert log.apply("role", "n3", "observer") is True


def test_demoting_the_last_voter_or_setting_an_unknown_role_is_refused() -> None:
    assert joined_by().refused("role", "n1", "observer") == "last-voter"
    assert joined_by().refused("role", "n1", "leader") == "bad-role"


@pytest.mark.parametrize(
    ("node", "role", "up", "code"),
    [
        ("n2", "observer", {"n1", "n2", "n4"}, "would-lose-quorum"),
        ("n2", "observer", {"n1", "n4"}, "no-quorum"),
        ("n4", "voter", {"n1", "n2", "n3"}, "member-down"),
    ],
)
def test_role_change_is_refused_while_too_few_members_are_up(node: str, role: str, up: set[str], code: str) -> None:
    view = with_observer().view
    with pytest.raises(TryAgain) as caught:
        roles.check_change(view, Quorum(frozenset({"n1", "n2", "n3"}), frozenset(up)), view.members[node], role)
    assert caught.value.code == code


def test_observers_do_not_count_toward_a_majority() -> None:
    view = with_observer().view
    assert decisions.has_majority(view, view.live(), ["n1", "n2"])
    assert not decisions.has_majority(view, ["n1", "n2", "n4"], ["n1", "n4"])


def test_stale_certificate_request_from_an_observer_is_rejected() -> None:
    log = with_observer()
    known = log.view.newest
    log.apply("standing", "n4", known, b"second")
    log.apply("rotate", "x", [], True)
    assert log.refused("standing", "n4", known, b"first") == "out-of-order"
    assert log.pending().requests == {"n4": b"second"}


def test_observer_key_stays_trusted_after_a_reconnect_during_certificate_rotation() -> None:
    log = with_observer()
    active = renew(log)
    number = log.apply("rotate", "x", [], True)
    for each in ("n1", "n2", "n3"):
        log.apply("csr", number, each, each.encode())
    log.mint()
    log.apply("awake", "n4")
    assert log.view.members["n4"].pins == [pin(active, "n4"), pin(number, "n4")]


def test_readmitted_observer_remains_an_observer() -> None:
    log = with_observer()
    before = log.view.newest
    log.apply("rotate", "x", ["n4"], True)
    complete(log)
    log.apply("return", "x", "n4", pin(before, "n4"), b"back")
    assert log.pending().holders() == ["n1", "n2", "n3", "n4"]
    complete(log)
    assert log.view.members["n4"].role == "observer"
    assert log.view.standing == {"n4": b"back"}


def test_observer_certificate_is_not_renewed_after_a_long_absence() -> None:
    log = with_observer()
    last = renew(log)
    log.time += MAX_OUTDATED_MS + 1
    renew(log)
    assert log.view.members["n4"].generation == last
    assert log.refused("return", "x", "n4", pin(last, "n4"), b"back") == "slept-too-long"


def test_outdated_observer_blocks_a_feature_until_removed() -> None:
    log = with_observer()
    for each in ("n1", "n2", "n3"):
        log.apply("report", each, "mta/1", ["next"])
    assert log.view.enabled == []
    log.apply("removed", "n4")
    assert log.view.enabled == ["next"]
