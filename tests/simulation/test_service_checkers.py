"""The checkers of leases, notifications, lists and held messages each detect an injected violation."""

from typing import Any

import pytest

from raftcluster.internal import limits
from raftcluster.leases.machine import LeaseMachine
from raftcluster.mail.quarantine import machine as quarantine
from raftcluster.mail.quarantine.machine import HeldMessage, Release, check_claimable
from raftcluster.notifications.machine import NotificationPage, NotificationsMachine
from raftcluster.notifications.results import Notification
from tests.simulation.services.leases import LeaseChecker
from tests.simulation.services.lists import ListChecker
from tests.simulation.services.notifications import NotificationChecker
from tests.simulation.services.quarantine import QuarantineChecker
from tests.simulation.simulation import simulate
from tests.simulation.timekeeping import TimelinePosition

ACQUIRE = ["acquire", "job", "n1", "n1.test", 10_000, 0]


class Violations(list[str]):
    """The reported violations."""

    def __call__(self, kind: str, detail: str) -> None:
        self.append(f"{kind}: {detail}")


def check_leases(*committed: tuple[list[Any], list[Any], int]) -> Violations:
    """Return the violations in a history of (command, result, stamp), each in its own entry."""
    found = Violations()
    checker = LeaseChecker(found, lambda: 0.0, lambda _: TimelinePosition(1, 0.0))
    for index, (command, result, stamp) in enumerate(committed):
        checker.on_commit(command, result, stamp, (index, 1))
    return found


def test_lease_checker_accepts_a_valid_history() -> None:
    assert (
        check_leases(
            (ACQUIRE, [0, [1, 10_000]], 0),
            (ACQUIRE, [1, "lease-held"], 9_999),
            (["renew", "job", 1, 5_000], [0, 14_000], 9_000),
            (["renew", "job", 1, 5_000], [1, "lease-lost"], 14_000),
            (ACQUIRE, [0, [2, 24_000]], 14_000),
            (["release", "job", 1], [0, False], 14_000),
            (["release", "job", 2], [0, True], 15_000),
            (ACQUIRE, [0, [7, 25_000]], 15_000),
        )
        == []
    )


def test_lease_checker_accepts_results_and_commits_out_of_order() -> None:
    """Clients get all of an entry's results before the checker sees the entry."""
    found = Violations()
    checker = LeaseChecker(found, lambda: 0.0, lambda _: TimelinePosition(1, 0.0))
    checker.on_holder_informed("job", 2, 0.0, 10.0)
    checker.on_commit(ACQUIRE, [0, [1, 10_000]], 0, (1, 1))
    checker.on_commit(["release", "job", 1], [0, True], 0, (1, 1))
    checker.on_commit(ACQUIRE, [0, [2, 10_000]], 0, (1, 1))
    assert found == []


@pytest.mark.parametrize(
    ("committed", "expected"),
    [
        ((ACQUIRE, [0, [2, 15_000]], 5_000), "is taken by"),
        ((ACQUIRE, [0, [1, 20_000]], 10_000), "the fencing token 1 of job follows 1"),
        ((ACQUIRE, [0, [2, 20_001]], 10_000), "until 20001"),
        ((ACQUIRE, [1, "lease-held"], 10_000), "is free"),
        ((["renew", "job", 1, 5_000], [0, 15_000], 10_000), "the renewal is told"),
        ((["renew", "job", 2, 5_000], [0, 10_000], 1_000), "the renewal is told"),
        ((["renew", "job", 1, 5_000], [0, 6_000], 1_000), "is renewed"),
        ((["renew", "job", 1, 5_000], [1, "lease-lost"], 1_000), "the renewal is told"),
        ((["release", "job", 2], [0, True], 1_000), "the release is told"),
        ((["release", "job", 1], [0, False], 1_000), "the release is told"),
    ],
)
def test_lease_checker_detects_invalid_results(committed: tuple[list[Any], list[Any], int], expected: str) -> None:
    assert expected in check_leases((ACQUIRE, [0, [1, 10_000]], 0), committed)[0]


@pytest.mark.parametrize(
    ("now", "courses", "found"),
    [
        (8.9, (TimelinePosition(1, 0.0), TimelinePosition(1, 0.0)), 1),
        (8.9, (TimelinePosition(1, 0.0), TimelinePosition(1, 0.05)), 1),
        (8.9, (TimelinePosition(1, 0.0), TimelinePosition(1, 0.2)), 0),
        (8.9, (TimelinePosition(1, 0.0), TimelinePosition(2, 0.0)), 0),
        (9.1, (TimelinePosition(1, 0.0), TimelinePosition(1, 0.0)), 0),
    ],
)
@pytest.mark.parametrize("is_informed_first", [True, False])
def test_overlapping_lease_holders_are_detected(
    now: float, courses: tuple[TimelinePosition, TimelinePosition], found: int, is_informed_first: bool
) -> None:
    """A lease is granted again while its first holder relies on it, whether that holder was informed early or late."""
    violations, time = Violations(), [0.0]
    checker = LeaseChecker(violations, lambda: time[0], lambda place: courses[place[0]])
    checker.on_commit(ACQUIRE, [0, [1, 10_000]], 0, (0, 1))
    time[0] = now
    if is_informed_first:
        checker.on_holder_informed("job", 1, 0.0, 10.0)
    checker.on_commit(ACQUIRE, [0, [2, 20_000]], 10_000, (1, 1))
    if not is_informed_first:
        checker.on_holder_informed("job", 1, 0.0, 10.0)
    assert len(violations) == found
    checker.on_holder_gave_up("job", 1)


def publish(text: str, key: str = "", ttl: int = 5_000) -> list[Any]:
    return ["publish", "info", text, key, None, ttl, "n1"]


def check_notifications(*committed: tuple[list[Any], list[Any], int]) -> tuple[NotificationChecker, Violations]:
    found = Violations()
    checker = NotificationChecker(found, 3)
    for command, result, stamp in committed:
        checker.on_commit(command, result, stamp)
        checker.expire(stamp)
    return checker, found


VALID_NOTIFICATIONS = (
    (publish("a", "k"), [0, [1, True]], 0),
    (publish("b", "k"), [0, [1, False]], 1),
    (["acknowledge", 1, "x", "n1"], [0, [True, "x", "n1", 2]], 2),
    (["acknowledge", 1, "y", "n1"], [0, [False, "x", "n1", 2]], 3),
    (publish("c", "k"), [0, [2, True]], 4),
    (["advance", "pager", 2], [0, 2], 5),
    (["advance", "pager", 1], [0, 2], 6),
    (["seek", "pager", 1], [0, 1], 7),
    (["forget", "pager"], [0, True], 8),
    (["acknowledge", 9, "x", "n1"], [1, "rejected"], 8),
)


def test_notification_checker_accepts_a_valid_history() -> None:
    checker, found = check_notifications(*VALID_NOTIFICATIONS)
    checker.check_page("n1", 0, NotificationPage([_item(1, "a"), _item(2, "c")], 2), 9)
    checker.check_page("n1", 0, NotificationPage([_item(2, "c")], 2), 5_001)
    checker.finish({1, 2})
    assert found == []


@pytest.mark.parametrize(
    ("committed", "expected"),
    [
        ((publish("a"), [0, [3, True]], 9), "is published at 3 and at 1"),
        ((publish("d", "k"), [0, [3, True]], 9), "is open at 2 and published again"),
        ((["publish", "error", "d", "k", None, 5_000, "n1"], [0, [2, False]], 9), "its key is open at None"),
        ((publish("d", "other"), [0, [2, False]], 9), "its key is open at None"),
        ((publish("d"), [0, [4, True]], 9), "position 4 follows 2"),
        ((publish("d"), [1, "full"], 9), "is refused"),
        ((["acknowledge", 1, "z", "n1"], [0, [True, "z", "n1", 9]], 9), "is acknowledged by"),
        ((["acknowledge", 2, "z", "n1"], [1, "rejected"], 9), "is refused"),
        ((["acknowledge", 2, "z", "n1"], [0, [True, "z", "n1", 6_000]], 6_000), "it is gone"),
        ((["advance", "pager", 2], [0, 1], 9), "is told 1"),
        ((["forget", "pager"], [0, True], 9), "is told True"),
    ],
)
def test_notification_checker_detects_invalid_results(
    committed: tuple[list[Any], list[Any], int], expected: str
) -> None:
    _, found = check_notifications(*VALID_NOTIFICATIONS, committed)
    assert expected in found[0]


def test_notification_checker_detects_missing_or_wrong_notifications() -> None:
    checker, found = check_notifications(*VALID_NOTIFICATIONS)
    checker.check_page("n1", 0, NotificationPage([_item(1, "a")], 2), 9)
    checker.check_page("n1", 0, NotificationPage([_item(1, "a"), _item(2, "b")], 2), 9)
    checker.check_page("n1", 1, None, 9)
    checker.finish({1})
    assert [text.split("'")[0] for text in found] == [
        "notifications: n1 lacks ",
        "notifications: n1 shows ",
        "notifications: n1 says that some after 1 were dropped; 0 was",
        "notifications: [",
    ]


def test_checker_detects_notifications_wrongly_reported_as_dropped() -> None:
    checker, found = check_notifications(*((publish(str(n)), [0, [n, True]], 0) for n in range(1, 5)))
    checker.check_page("n1", 0, None, 0)
    assert (checker.dropped, found) == (1, [])
    checker.check_page("n1", 1, None, 0)
    assert len(found) == 1


def _item(position: int, text: str) -> Notification:
    return Notification(position, "info", text, "", None, "n1", 0, 5_000, 0, None)


ENTRY = ["allow", "client", "192.0.2.0/24", "", 1_000]
ADD = ["add", [ENTRY], "admin", "n1", "", False]
REMOVE = ["remove", [["rule", "client", "192.0.2.0/24"]], "admin", "n1", ""]
KEY = ("rule", "client", "192.0.2.0/24")


def check_lists(*committed: tuple[list[Any], list[Any], int]) -> tuple[ListChecker, Violations]:
    found = Violations()
    checker = ListChecker(found)
    for command, result, stamp in committed:
        checker.on_commit(command, result, stamp)
    return checker, found


def test_list_checker_accepts_a_valid_history() -> None:
    checker, found = check_lists(
        (ADD, [0, 1], 0),
        (ADD, [1, "entry-exists"], 999),
        (ADD, [0, 2], 1_000),
        (REMOVE, [0, 3], 1_500),
        (ADD, [0, 4], 1_600),
    )
    checker.finish({KEY: ("allow", 2_600)}, 2_000)
    checker.finish({}, 2_600)
    assert found == []


@pytest.mark.parametrize(
    ("committed", "held"),
    [
        ((ADD, [0, 2], 500), {KEY: ("allow", 1_000)}),
        ((ADD, [0, 1], 1_000), {KEY: ("allow", 2_000)}),
        ((REMOVE, [1, "rejected"], 500), {KEY: ("allow", 1_000)}),
        ((REMOVE, [0, 2], 1_000), {KEY: ("allow", 1_000)}),
        ((REMOVE, [0, 2], 500), {KEY: ("allow", None)}),
        ((ADD, [1, "entry-exists"], 500), {}),
    ],
)
def test_list_checker_detects_an_inconsistent_history(
    committed: tuple[list[Any], list[Any], int], held: dict[Any, Any]
) -> None:
    checker, found = check_lists((ADD, [0, 1], 0), committed)
    checker.finish(held, 600)
    assert len(found) == 1


ID = bytes(16)
CAPTURE = ["capture", ID, [b"a", "", "", False, [[b"b", "", ""]]], bytes(32), 1, "ref", "", 60_000, "n1", bytes(32)]
CLAIM = ["claim", ID, 1, "n1", "n1.test", "admin", 1_000]


def finish(token: int, delivered: bool = True) -> list[Any]:
    return ["finish", ID, 1, token, delivered, "250", "admin", "n1.test"]


DISCARD = ["discard", ID, "admin", "n1.test"]


def check_quarantine(*committed: tuple[list[Any], list[Any], int]) -> tuple[QuarantineChecker, Violations]:
    found = Violations()
    checker = QuarantineChecker(found, LeaseChecker(found, lambda: 0.0, lambda _: TimelinePosition(1, 0.0)))
    for index, (command, result, stamp) in enumerate(committed):
        checker.on_commit(command, result, stamp, (index, 1))
    return checker, found


HELD: Any = (CAPTURE, [0, [0, 60_000]], 0)
GIVEN: Any = (CLAIM, [0, [1, 1_000]], 0)
REFUSED = [1, "quarantine-claimed"]
GONE = [1, "quarantine-unknown"]


def test_quarantine_checker_accepts_a_valid_history() -> None:
    checker, found = check_quarantine(
        HELD,
        GIVEN,
        (CLAIM, REFUSED, 999),
        (DISCARD, REFUSED, 999),
        (finish(1, False), [0, True], 999),
        (CLAIM, [0, [2, 2_000]], 1_000),
        (CLAIM, [0, [3, 3_000]], 2_000),
        (finish(2, False), [1, "quarantine-claim-lost"], 2_000),
        (finish(2), [0, True], 2_000),
        (finish(2), [0, True], 2_000),
        (CLAIM, [1, "quarantine-delivered"], 2_000),
        (finish(3), [0, False], 2_000),
    )
    checker.finish({(ID, 1): ("delivered", 2)}, {ID}, 2_000)
    assert (found, checker.delivered) == ([], 1)
    checker.on_commit(DISCARD, [0, True], 2_000, (99, 1))
    checker.on_commit(CLAIM, GONE, 2_000, (100, 1))
    checker.finish({}, set(), 2_000)
    assert found == []


@pytest.mark.parametrize(
    ("committed", "expected"),
    [
        ((CLAIM, [0, [2, 1_999]], 999), "lease: "),
        ((CLAIM, [0, [1, 2_000]], 1_000), "the fencing token 1"),
        ((CLAIM, [0, [2, 2_001]], 1_000), "is granted at 1000 for 1000 ms, until 2001"),
        ((CLAIM, REFUSED, 1_000), "is free at 1000"),
        ((CLAIM, GONE, 1_000), "is free at 1000"),
        ((CLAIM, [0, [2, 61_000]], 60_000), "not [1, 'quarantine-unknown']"),
        ((finish(1), [0, False], 500), "not [0, True]"),
        ((finish(1), GONE, 500), "not [0, True]"),
        ((finish(2), [0, True], 500), "not [1, 'quarantine-claim-lost']"),
        ((DISCARD, [0, True], 999), "not [1, 'quarantine-claimed']"),
        ((CAPTURE, [0, [1, 60_001]], 1), "not [0, [0, 60000]]"),
    ],
)
def test_quarantine_checker_detects_invalid_release_results(
    committed: tuple[list[Any], list[Any], int], expected: str
) -> None:
    _, found = check_quarantine(HELD, GIVEN, committed)
    assert expected in found[0]


def test_quarantine_checker_detects_lost_messages_and_duplicate_claims() -> None:
    checker, found = check_quarantine(HELD, GIVEN, (finish(1), [0, True], 500), (CLAIM, [0, [2, 1_500]], 500))
    assert "not [1, 'quarantine-delivered']" in found[0]
    checker.finish({(ID, 1): ("delivered", 1)}, {ID}, 600)
    assert len(found) == 1
    checker.finish({(ID, 1): ("claimed", 1)}, set(), 600)
    assert [text.split(" ", 2)[2] for text in found[1:]] == [
        "is lost",
        "is held as ('claimed', 1), it is delivered, delivered 1 times",
    ]


# ---- full simulations with a defective state machine or lease holder


def first_violation(seeds: int, profile: str = "static") -> str:
    for seed in range(seeds):
        violations = simulate(profile, seed).violations
        if violations:
            return violations[0]
    pytest.fail(f"{seeds} seeds of {profile}, and nothing was seen")


@pytest.mark.nightly
@pytest.mark.slow
def test_simulation_detects_a_lease_used_past_its_expiry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LEASE_BELIEF", 1.5)
    assert "believes for" in first_violation(40)


@pytest.mark.slow
def test_simulation_detects_a_reused_fencing_token(monkeypatch: pytest.MonkeyPatch) -> None:
    """The defect is the same on all nodes, so comparing their tables cannot reveal it."""
    applied = LeaseMachine.apply

    def forgetful(self: LeaseMachine, command: Any, tables: Any, time: int) -> Any:
        if command[0] == "acquire" and command[1] == "sync":
            tables.delete("state", b"token")
        return applied(self, command, tables, time)

    monkeypatch.setattr(LeaseMachine, "apply", forgetful)
    assert "lease: the fencing token 1 of sync follows" in first_violation(20)


@pytest.mark.nightly
@pytest.mark.slow
def test_simulation_detects_concurrent_releases_of_a_quarantined_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """On all nodes, a message can be claimed again during the last half second of a claim."""

    def lax(message: HeldMessage, release: Release, time: int) -> None:
        if release.state == "claimed" and time < release.until - 500:
            check_claimable(message, release, time)

    monkeypatch.setattr(quarantine, "check_claimable", lax)
    assert first_violation(60).startswith(("quarantine: ", "lease: "))


@pytest.mark.slow
def test_simulation_detects_a_notification_that_expires_early(monkeypatch: pytest.MonkeyPatch) -> None:
    ticked = NotificationsMachine.tick
    monkeypatch.setattr(NotificationsMachine, "tick", lambda self, tables, time: ticked(self, tables, time + 2_000))
    assert first_violation(20).startswith("notifications: ")
