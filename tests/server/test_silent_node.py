"""A worker's calls time out promptly if its node does not respond, and writing to the mail log does not block mail."""

import asyncio
import logging
import time
from contextlib import contextmanager
from types import SimpleNamespace

import msgspec
import pytest

from raftcluster import Envelope, OutcomeUnknown, Unavailable, Worker, WorkerServer
from raftcluster.config.api import default_deadline
from raftcluster.internal import limits
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.mail.maillog import worker as maillog
from raftcluster.testing import Cluster
from tests.server.paused_server import paused
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.parts import backend_of
from tests.support.program import CALLS

pytestmark = pytest.mark.usefixtures("real_nodes")


class Scores(msgspec.Struct):
    tag: int = 5


@pytest.fixture(scope="module")
def node(real_nodes):
    with Cluster(1, replay=False) as cluster:
        yield cluster[0]


@pytest.fixture
def server(node, tmp_path):
    server = WorkerServer(node, tmp_path / "w")
    server.start()
    yield server
    server.close()


@pytest.fixture
def worker(server):
    with Worker(server.path, patience=60) as worker:
        worker.config.register("scores", Scores)
        yield worker


@contextmanager
def assert_returns_promptly():
    started = time.monotonic()
    yield
    assert time.monotonic() - started < PATIENCE_SECONDS, "a call that ignores its deadline takes at least this long"


def test_writes_time_out_promptly_when_the_node_is_unresponsive(server, worker):
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    with paused(server):
        for call in (
            lambda: worker.config.set("scores/tag", 1, deadline=0.05),
            lambda: asyncio.run(worker.config.adelete("scores/tag", deadline=0.05)),
            lambda: worker.config.transact([], [("set", "scores/tag", 1)], deadline=0.05),
            lambda: worker.quarantine.capture(envelope, digest=bytes(32), size=1, reference="a", deadline=0.05),
        ):
            with assert_returns_promptly(), pytest.raises(Unavailable):
                call()


def test_calls_to_an_unresponsive_node_time_out_by_default(server, worker, monkeypatch):
    monkeypatch.setattr(limits, "CALL_SECONDS", 0.05)
    with paused(server):
        for call in (
            lambda: worker.config.rollback(0),
            lambda: asyncio.run(worker.config.arollback(0)),
            lambda: worker.greylist.correspondents.add([("ben@example.org", "anna@example.net")]),
            lambda: backend_of(worker.greylist.records).acts(),
        ):
            with assert_returns_promptly(), pytest.raises((Unavailable, OutcomeUnknown)):
                call()


def test_all_fast_calls_have_a_default_deadline():
    calls = CALLS.values()
    without = {call.name for call in calls if call.workers and call.seconds is None and not call.is_stream}
    get_one_when_made = "check config.delete config.set config.transact greylist.check_many quarantine.upload"
    ask_the_node_first = "config.rollback greylist.correspondents.add"
    may_take_long = """config.local.delete config.local.set config.verify greylist.lists.test greylist.renew_exemptions
    quarantine.describe quarantine.headers quarantine.is_malware quarantine.release quarantine.release_many
    quarantine.select status"""
    assert without == {*get_one_when_made.split(), *ask_the_node_first.split(), *may_take_long.split()}


def is_logged(node, action):
    return any(entry.action == action for entry in node.maillog.read())


def test_mail_log_writes_do_not_block_on_an_unresponsive_node(node, server, worker, monkeypatch, caplog):
    monkeypatch.setattr(limits, "CALL_SECONDS", 0.4)
    monkeypatch.setattr(maillog, "_warnings", QuietLog(logging.getLogger("raftcluster.workers")))

    def write_many():
        with assert_returns_promptly():
            for _ in range(500):
                worker.maillog.write("antispam", "Late")
            asyncio.run(worker.maillog.awrite("antispam", "Late"))

    def has_resumed():
        worker.maillog.write("antispam", "Resumed")
        return is_logged(node, "Resumed")

    with paused(server):
        write_many()
    eventually(has_resumed)
    server.close()
    write_many()
    assert caplog.text.count("mail log entries are queued in this process") == 1


def test_worker_callback_can_write_to_the_mail_log(node, worker):
    mail = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "ben@example.org"}
    worker.greylist.submit(lambda *_: worker.maillog.write("antispam", "Called back"), **mail)
    eventually(lambda: is_logged(node, "Called back"))


@pytest.mark.parametrize("timeout", [None, 60])
def test_worker_propagates_its_deadline_for_large_writes(server, monkeypatch, timeout):
    # The time that it takes to prepare a call is deducted from its deadline.
    monkeypatch.setattr("raftcluster.internal.waiting.deadlines.time", SimpleNamespace(monotonic=lambda: 0.0))
    with Worker(server.path, timeout=timeout) as worker:
        calls = {}
        outgoing = worker._client.outgoing

        def record(method, arguments, id):
            calls[method] = outgoing(method, arguments, id)
            return calls[method]

        monkeypatch.setattr(worker._client, "outgoing", record)
        worker.config.set("large", bytes(1_000_000))
    call = calls["config.set"]
    assert call.patience == call.seconds == pytest.approx(timeout or default_deadline(1_000_000), rel=0.1)
    assert call.arguments["deadline"] < call.seconds
