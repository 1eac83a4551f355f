"""Each checker accepts a valid history and detects an injected violation."""

from itertools import count

import pytest

from tests.checkers import gaps, greylisting, leadership, once, order, sessions, tables
from tests.checkers.gaps import Loss
from tests.checkers.greylisting import Check, RecordRead, Rules
from tests.checkers.leadership import Sample
from tests.checkers.once import Attempt
from tests.checkers.order import NumberedChange
from tests.checkers.sessions import SeenRevision
from tests.checkers.tables import Digest

RULES = Rules(delay=4)


def assert_one_violation(found: list[str], words: str) -> None:
    assert len(found) == 1, found
    assert words in found[0], found


def test_checker_detects_out_of_order_and_duplicate_sequence_numbers() -> None:
    good = [
        NumberedChange(0, 5, 2, "a"),
        NumberedChange(1, 2, 1, "b"),
        NumberedChange(3, 4, 3, "c"),
        NumberedChange(6, 7, 4, "d"),
    ]
    assert order.violations(good) == []
    assert_one_violation(order.violations([*good, NumberedChange(8, 9, 2, "e")][1:]), "before it was called")
    assert any("was given to" in text for text in order.violations([*good, NumberedChange(6, 9, 4, "e")]))


def test_exactly_once_checker_detects_lost_repeated_and_phantom_operations() -> None:
    attempts = [
        Attempt("a", "done", 1),
        Attempt("a", "unknown"),
        Attempt("b", "never"),
        Attempt("c", "unknown"),
        Attempt("d", "done", 2),
    ]
    counts, places = {"a": 1, "d": 1}, {"a": 1, "d": 2}
    assert once.violations(attempts, counts, places) == []
    assert once.violations(attempts, counts | {"c": 1}, places | {"c": 3}) == []
    assert_one_violation(once.violations(attempts, counts | {"a": 2}, places), "a was carried out 2 times")
    assert_one_violation(once.violations(attempts, {"a": 1}, places), "d was acknowledged and is lost")
    assert_one_violation(once.violations(attempts, counts | {"b": 1}, places), "told that it never will be")
    assert_one_violation(once.violations(attempts, counts | {"x": 1}, places), "nobody has asked for it")
    assert_one_violation(once.violations(attempts, counts, {"a": 1, "d": 3}), "a client was told 2")


def test_session_checker_detects_a_decreasing_revision() -> None:
    good = [
        SeenRevision("s", "key", 4),
        SeenRevision("s", "key", 7, "write"),
        SeenRevision("other", "key", 3),
        SeenRevision("s", "key", 7),
    ]
    assert sessions.violations(good) == []
    assert_one_violation(sessions.violations([*good, SeenRevision("s", "key", 6)]), "after its own read of 7")
    assert_one_violation(sessions.violations([*good[:2], SeenRevision("s", "key", 5)]), "after its own write of 7")


def test_leadership_checker_detects_two_leaders_in_one_term() -> None:
    good = [
        Sample(1, "a", "a1", 1, "a", True),
        Sample(2, "b", "b1", 1, "a", False),
        Sample(3, "b", "b1", 2, "b", True),
        Sample(4, "a", "a1", 1, "a", True),  # it has not heard of its successor
        Sample(5, "a", "a1", 2, None, False),
    ]
    assert leadership.violations(good) == []
    assert leadership.changes(good) == 1
    assert_one_violation(leadership.violations([*good, Sample(6, "c", "c1", 2, "c", True)]), "two leaders")
    assert_one_violation(leadership.violations([*good, Sample(6, "c", "c1", 1, "b", False)]), "two leaders")


def test_leadership_checker_detects_a_decreasing_term() -> None:
    history = [Sample(1, "a", "a1", 4, "a", True), Sample(2, "a", "a1", 6, None, False)]
    assert_one_violation(
        leadership.violations([*history, Sample(3, "a", "a1", 5, None, False)]), "goes back from term 6 to 5"
    )
    heard_of_only = Sample(3, "a", "a2", 5, None, False)
    assert leadership.violations([*history, heard_of_only]) == []
    assert_one_violation(
        leadership.violations([*history, heard_of_only._replace(term=3)]), "goes back from term 4 to 3"
    )


def test_table_checker_detects_different_digests_at_the_same_index() -> None:
    good = [Digest("a", 10, "x"), Digest("b", 10, "x"), Digest("a", 20, "y")]
    assert tables.violations(good) == []
    assert tables.compared(good) == 1
    assert_one_violation(tables.violations([*good, Digest("b", 20, "z")]), "after entry 20 a and b")


def history() -> tuple[list[Check], list[RecordRead]]:
    checks = [
        Check("t", 0, 0.1, "defer", "new", request="mx1 i1"),
        Check("t", 0.2, 0.3, "defer", "new", request="mx1 i1"),
        Check("t", 2, 2.1, "defer", "early"),
        Check("t", 3, 5, None),
        Check("t", 5, 5.1, "pass", "waited", 4),
        Check("t", 9, 9.1, "pass", "known"),
    ]
    return checks, [RecordRead("t", 1, 1.1, 1000), RecordRead("t", 6, 6.1, 1000)]


def test_greylist_checker_accepts_a_valid_history() -> None:
    assert greylisting.violations(*history(), RULES) == []


@pytest.mark.parametrize(
    ("planted", "words"),
    [
        (Check("t", 10, 10.1, "defer", "new"), "though it had been accepted"),
        (Check("t", 1, 1.1, "pass", "waited", 4), "passed 1.100 s after the first attempt"),
        (Check("t", 5, 5.2, "pass", "waited", 3), "passed after 3 s of cluster time"),
        (Check("t", 0.5, 0.6, "defer", "early", request="mx1 i1"), "was told defer new, then defer early"),
        (RecordRead("t", 7, 7.1, 1001), "first seen moved"),
        (RecordRead("t", 7, 7.1, None), "forgotten"),
    ],
)
def test_greylist_checker_detects_an_injected_violation(planted: Check | RecordRead, words: str) -> None:
    checks, reads = history()
    if isinstance(planted, Check):
        checks.append(planted)
    else:
        reads.append(planted)
    assert any(words in text for text in greylisting.violations(checks, reads, RULES))


def test_checker_detects_mail_that_is_greylisted_for_too_long() -> None:
    waiting = [Check("t", at, at + 0.1, "defer", "early") for at in (0.0, 3.0, 5.0, 5.5)]
    assert_one_violation(greylisting.violations(waiting, [], RULES), "deferred 5.400 s after the first answer")


def test_greylist_checker_accepts_a_cached_result_for_a_retry() -> None:
    first = Check("t", 2, 4, None, request="mx1 i2")
    again = Check("t", 5.2, 5.3, "defer", "early", request="mx1 i2")
    checks = [Check("t", 0, 0.1, "defer", "new"), first, Check("t", 5, 5.1, "pass", "waited", 4)]
    assert greylisting.violations([*checks, again], [], RULES) == []
    assert_one_violation(
        greylisting.violations([*checks, again._replace(request="mx1 i3")], [], RULES), "though it had been accepted"
    )


def test_greylist_checker_detects_a_lost_record() -> None:
    assert_one_violation(
        greylisting.violations([Check("t", 0, 1, "defer", "new")], [RecordRead("t", 2, 3, None)], RULES), "forgotten"
    )
    assert greylisting.violations([Check("t", 0, 1, None)], [RecordRead("t", 2, 3, None)], RULES) == []


def test_count_checker_detects_overcounting_and_undercounting() -> None:
    assert greylisting.count_violations(10, 2, 12) == []
    assert_one_violation(greylisting.count_violations(10, 2, 13), "counted 13")
    assert_one_violation(greylisting.count_violations(10, 2, 9), "counted 9")


def test_checker_finds_the_longest_write_outage_after_leader_loss() -> None:
    ticks = count()
    writes = [(float(at), at + 0.1) for at in (next(ticks), next(ticks), 7, 8)]
    found = gaps.worst([Loss(0.5, "killed"), Loss(1.5, "cut off")], writes)
    assert found is not None
    assert found.loss.what == "cut off"
    assert found.seconds == pytest.approx(5.6)
    assert gaps.worst([], writes) is None
    never = gaps.worst([Loss(9, "killed")], writes)
    assert never is not None
    assert never.seconds == float("inf")
