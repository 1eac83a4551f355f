"""A background job raises an alarm if, and only if, it keeps failing or its step hangs."""

import errno

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import StorageFailed
from raftcluster.internal.concurrency.jobs import (
    FAILING_SECONDS,
    FAILURES,
    HANG_SECONDS,
    PROBE_SECONDS,
    QUIET_SECONDS,
    Job,
    Jobs,
)


@given(st.lists(st.sampled_from(["failure", "failure", "success", 1.0, 4.0, 1000.0])))
def test_only_persistent_failures_raise_an_alarm(history: list[str | float]) -> None:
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
        assert bool(jobs.alarms()) == keeps_failing


@given(st.lists(st.integers(0, 2 * int(HANG_SECONDS))))
def test_job_is_reported_as_hung_only_while_it_makes_no_progress(gaps: list[int]) -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done")
    with job.step():
        for gap in gaps:
            job.note_progress()
            jobs.advance(gap, has_outage=False)
            assert bool(jobs.alarms()) == (gap >= HANG_SECONDS)
    jobs.advance(1000, has_outage=False)
    assert jobs.alarms() == []


def fail_often(job: Job, error: Exception) -> None:
    for _ in range(FAILURES):
        job.note_failure(error)


def test_job_failures_during_a_cluster_outage_raise_no_alarm() -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done")
    with job.step():
        fail_often(job, ValueError())
        jobs.advance(1000, has_outage=True)
        fail_often(job, ValueError())
        jobs.advance(1, has_outage=False)
        jobs.advance(FAILING_SECONDS, has_outage=False)
        assert jobs.alarms() == []


def test_job_failure_alarm_stays_active_during_an_outage() -> None:
    jobs = Jobs()
    fail_often(Job(jobs, "it is not done"), ValueError())
    jobs.advance(FAILING_SECONDS, has_outage=False)
    jobs.advance(1, has_outage=True)
    assert jobs.alarms() == [("background", "it is not done: the attempts keep failing with ValueError")]


def run_probes(jobs: Jobs, seconds: float) -> None:
    """Let time pass as the alarm monitor does."""
    for _ in range(round(seconds / PROBE_SECONDS)):
        jobs.advance(PROBE_SECONDS, has_outage=False)
        for job in jobs.due_probes():
            job.run_probe()


@pytest.mark.slow
@given(st.integers(1, 5), st.integers(0, 300))
def test_failed_job_alarm_persists_until_the_fault_is_fixed(attempts: int, seconds: int) -> None:
    faults = [OSError(errno.EROFS, "Read-only file system")]

    def probe() -> None:
        if faults:
            raise faults[0]

    jobs = Jobs()
    job = Job(jobs, "it is not done", probe=probe)
    for _ in range(attempts):
        job.note_failure(faults[0])
    run_probes(jobs, FAILING_SECONDS + seconds)
    assert "Read-only file system" in job.problem
    faults.clear()
    run_probes(jobs, PROBE_SECONDS)
    assert not job.problem
    jobs.advance(PROBE_SECONDS, has_outage=False)
    assert jobs.due_probes() == []


def test_successful_health_probe_does_not_mask_repeated_job_failures() -> None:
    jobs = Jobs()
    job = Job(jobs, "it is not done", probe=lambda: None)
    for _ in range(FAILURES):
        run_probes(jobs, 10 * QUIET_SECONDS)
        assert not job.problem
        job.note_failure(ValueError())
    run_probes(jobs, QUIET_SECONDS - PROBE_SECONDS)
    assert job.problem
    run_probes(jobs, PROBE_SECONDS)
    assert not job.problem
    job.note_failure(ValueError())
    assert job.problem


def test_alarm_does_not_leak_the_error_message() -> None:
    for error in (ValueError("secret"), StorageFailed("secret"), OSError(errno.EIO, "Input/output error", "secret")):
        jobs = Jobs()
        job = Job(jobs, "it is not done")
        fail_often(job, error)
        jobs.advance(FAILING_SECONDS, has_outage=False)
        assert job.problem
        assert "secret" not in job.problem
