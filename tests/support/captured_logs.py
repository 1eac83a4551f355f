"""Makes `caplog` wait for the library's queued records, so that a test can read them as soon as they are logged."""

import logging

import pytest

from raftcluster.internal.reporting.log_queue import process_queue


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> pytest.LogCaptureFixture:
    """Flush the queue at each use of the fixture's handler, from which `text`, `records` and `messages` all read."""
    usual = vars(pytest.LogCaptureFixture)["handler"]

    def flushed(fixture: pytest.LogCaptureFixture) -> logging.Handler:
        process_queue().flush()
        return usual.fget(fixture)

    monkeypatch.setattr(pytest.LogCaptureFixture, "handler", property(flushed))
    return caplog


@pytest.hookimpl(trylast=True)
def pytest_runtest_setup() -> None:
    """Keep the records of fixtures and of earlier tests from reaching the test, since pytest reuses its handler."""
    process_queue().flush()
