"""Members are asked at the same time, and neither a late nor a failing one costs the answers of the others."""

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


def test_all_members_are_asked_at_the_same_time():
    all_asked = threading.Barrier(3, timeout=60)
    answers = fan_out.ask_all("asking", lambda member: all_asked.wait(), ["mx1", "mx2", "mx3"], math.inf)
    assert sorted(answers) == ["mx1", "mx2", "mx3"]


def test_answers_that_are_there_count_when_the_time_is_over(ask):
    questions = fan_out.start_questions("asking", ask, ["late", "mx1", "mx2"])
    eventually(lambda: questions["mx1"].done() and questions["mx2"].done())
    assert dict(fan_out.answers_within(questions, 0)) == {"mx1": "MX1", "mx2": "MX2"}


def test_an_answer_does_not_wait_for_a_late_one_and_the_wait_can_be_stopped(ask):
    stop = threading.Event()
    answers = fan_out.answers_within(fan_out.start_questions("asking", ask, ["late", "mx1"]), math.inf, stop.is_set)
    assert next(answers) == ("mx1", "MX1")
    stop.set()
    assert list(answers) == []


def test_a_failing_question_is_logged_and_has_no_answer(ask, caplog):
    assert fan_out.ask_all("asking", ask, ["failing", "mx1"], math.inf) == {"mx1": "MX1"}
    eventually(lambda: "KeyError" in caplog.text)


def test_a_member_for_which_there_is_no_thread_does_not_count_as_silent(ask):
    with no_more_threads(left=1), pytest.raises(RuntimeError):
        fan_out.ask_all("asking", ask, ["mx1", "mx2"], math.inf)
