"""The rule by which a job is judged: it is in trouble if, and only if, it keeps failing or its step hangs."""

from __future__ import annotations

import errno

from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import StorageFailed
from raftcluster.internal.jobs import FAILING_SECONDS, FAILURE_ALARM_SECONDS, FAILURES, HANG_SECONDS, Job, Jobs


@given(st.lists(st.sampled_from(["failure", "failure", "success", 1.0, 4.0, 1000.0])))
def test_only_a_series_of_failures_that_lasts_is_a_trouble(history: list[str | float]) -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done")
    ages_of_failures: list[float] = []
    for event in history:
        if event == "failure":
            job.note_failure(ValueError())
            ages_of_failures.append(0.0)
        elif event == "success":
            job.note_success()
            ages_of_failures = []
        else:
            jobs.advance(float(event), has_outage=False)
            ages_of_failures = [age + float(event) for age in ages_of_failures]
        keeps_failing = len(ages_of_failures) >= FAILURES and ages_of_failures[0] >= FAILING_SECONDS
        assert bool(jobs.troubles()) == (keeps_failing and ages_of_failures[-1] < FAILURE_ALARM_SECONDS)


@given(st.lists(st.integers(0, 2 * int(HANG_SECONDS))))
def test_a_step_of_any_length_hangs_only_while_it_does_not_advance(gaps: list[int]) -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done")
    with job.step():
        for gap in gaps:
            job.note_progress()
            jobs.advance(gap, has_outage=False)
            assert bool(jobs.troubles()) == (gap >= HANG_SECONDS)
    jobs.advance(1000, has_outage=False)
    assert jobs.troubles() == []


def fail_often(job: Job, error: Exception) -> None:
    for _ in range(FAILURES):
        job.note_failure(error)


def test_what_an_outage_explains_is_no_trouble_afterwards() -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done")
    with job.step():
        fail_often(job, ValueError())
        jobs.advance(1000, has_outage=True)
        fail_often(job, ValueError())
        jobs.advance(1, has_outage=False)
        jobs.advance(FAILING_SECONDS, has_outage=False)
        assert jobs.troubles() == []


def test_an_outage_does_not_end_an_earlier_trouble() -> None:
    jobs = Jobs()
    fail_often(Job(jobs, "it is not done"), ValueError())
    jobs.advance(FAILING_SECONDS, has_outage=False)
    jobs.advance(1, has_outage=True)
    assert jobs.troubles() == [("background", "it is not done: the attempts keep failing with ValueError")]


def test_a_trouble_with_a_lifetime_ends_without_attempts_and_returns_with_the_next_failure() -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done", lifetime=60)
    fail_often(job, ValueError())
    jobs.advance(59, has_outage=False)
    assert job.trouble
    jobs.advance(1, has_outage=False)
    assert not job.trouble
    job.note_failure(ValueError())
    assert job.trouble


def test_the_alarm_does_not_quote_an_error() -> None:
    for error in (ValueError("secret"), StorageFailed("secret"), OSError(errno.EIO, "Input/output error", "secret")):
        jobs = Jobs()
        job = Job(jobs, "it is not done")
        fail_often(job, error)
        jobs.advance(FAILING_SECONDS, has_outage=False)
        assert job.trouble
        assert "secret" not in job.trouble
