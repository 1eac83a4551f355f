"""Members are queried concurrently, and a slow or failing one does not affect the answers of the others."""

import math
import threading

import pytest

from raftcluster.internal.concurrency import fan_out
from tests.support.helpers import eventually, no_more_threads


@pytest.fixture
def ask():
    """The member `late` answers only after the test, and the question to `failing` raises."""
    test_is_over = threading.Event()

    def ask(member):
        if member == "late":
            test_is_over.wait()
        if member == "failing":
            raise KeyError(member)
        return member.upper()

    yield ask
    test_is_over.set()


def test_all_members_are_queried_concurrently():
    all_asked = threading.Barrier(3, timeout=60)
    answers = fan_out.ask_all("asking", lambda member: all_asked.wait(), ["mx1", "mx2", "mx3"], math.inf)
    assert sorted(answers) == ["mx1", "mx2", "mx3"]


def test_completed_responses_are_returned_even_if_the_deadline_has_passed(ask):
    questions = fan_out.start_questions("asking", ask, ["late", "mx1", "mx2"])
    eventually(lambda: questions["mx1"].done() and questions["mx2"].done())
    assert dict(fan_out.answers_within(questions, 0)) == {"mx1": "MX1", "mx2": "MX2"}


def test_slow_member_does_not_delay_responses_from_other_members(ask):
    stop = threading.Event()
    answers = fan_out.answers_within(fan_out.start_questions("asking", ask, ["late", "mx1"]), math.inf, stop.is_set)
    assert next(answers) == ("mx1", "MX1")
    stop.set()
    assert list(answers) == []


def test_failed_request_is_logged_and_omitted_from_the_results(ask, caplog):
    assert fan_out.ask_all("asking", ask, ["failing", "mx1"], math.inf) == {"mx1": "MX1"}
    eventually(lambda: "KeyError" in caplog.text)


def test_thread_start_failure_is_propagated_to_the_caller(ask):
    with no_more_threads(left=1), pytest.raises(RuntimeError):
        fan_out.ask_all("asking", ask, ["mx1", "mx2"], math.inf)
