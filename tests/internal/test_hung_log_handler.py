"""A log handler that never returns delays no greylist check, causes no election, and keeps nothing from closing."""

import asyncio
import logging
import sys
import threading
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest

from raftcluster.internal.concurrency.threads import run_on_thread
from raftcluster.internal.reporting import log_queue
from raftcluster.internal.reporting.loggers import get_logger, get_queued_logger
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.policy.server import PolicyServer
from tests.support.clusters import Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

SECONDS = 30
SHORT_DEADLINE = 0.2
MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
MAILS = [Mail(MAIL["client"], None, MAIL["sender"], MAIL["recipient"])]


class HungHandler(logging.Handler):
    """Holds its lock until the end of the test, so that every further thread that logs hangs too."""

    def __init__(self):
        super().__init__()
        self.entered = threading.Event()
        self.released = threading.Event()
        self.records = []

    def emit(self, record):
        self.entered.set()
        self.released.wait()
        self.records.append(record)

    def hang(self):
        logging.root.addHandler(self)
        get_queued_logger("raftcluster.example").warning("first")
        assert self.entered.wait(SECONDS)

    def release(self):
        self.released.set()
        logging.root.removeHandler(self)
        assert log_queue.process_queue()._wait(SECONDS) is None


@pytest.fixture
def handler(monkeypatch, caplog):
    caplog.set_level(logging.DEBUG, "raftcluster")
    monkeypatch.setattr(log_queue, "FLUSH_SECONDS", 0.01)
    monkeypatch.setattr("raftcluster.mail.greylist.worker._warnings._seconds", 0)
    made = HungHandler()
    yield made
    made.release()


def as_application(function, *arguments):
    """Call `function` on a thread that is not the library's, and fail if it hangs."""
    return run_on_thread("application", function, *arguments).result(SECONDS)


def six_checks(greylist, deadline):
    single, several = SimpleQueue(), SimpleQueue()
    greylist.submit(lambda verdict, error: single.put(verdict or error), **MAIL, deadline=deadline)
    greylist.submit_many(lambda _, answers: several.put(answers), MAILS, deadline=deadline)
    return [
        greylist.check(**MAIL, deadline=deadline),
        asyncio.run(greylist.acheck(**MAIL, deadline=deadline)),
        single.get(timeout=SECONDS),
        *greylist.check_many(MAILS, deadline=deadline),
        *asyncio.run(greylist.acheck_many(MAILS, deadline=deadline)),
        *several.get(timeout=SECONDS),
    ]


def assert_checks_are_answered(greylist, *, degraded):
    """Run the six checks. Few of their records can be provoked, so also inspect each module that they execute."""
    files = set()

    def traced():
        sys.setprofile(lambda frame, *_: files.add(frame.f_code.co_filename))
        try:
            return six_checks(greylist, SHORT_DEADLINE if degraded else SECONDS / 6)
        finally:
            sys.setprofile(None)

    assert [verdict.degraded for verdict in as_application(traced)] == [degraded] * 6
    modules = [module for name, module in sys.modules.copy().items() if name.startswith("raftcluster.")]
    executed = [module for module in modules if vars(module).get("__file__") in files]
    assert sys.modules[type(greylist).__module__] in executed
    waiting = [module.__name__ for module in executed if vars(module).get("get_logger") is get_logger]
    assert set(waiting) <= {get_logger.__module__}, "a check runs these modules, so they need get_queued_logger"


@pytest.mark.parametrize("on_unavailable", ["pass", "local"])
def test_checks_are_answered_with_the_node_up_without_a_quorum_and_down(tmp_path, handler, on_unavailable):
    with Cluster(tmp_path, 3) as cluster:
        node, worker = cluster.nodes[0], cluster.worker(0)
        node.greylist.configure({"on_unavailable": on_unavailable})
        address = f"unix:{Path(worker.path).with_name('policy.sock')}"
        with closing(PolicyServer(backend_of(node.greylist), address)) as server:
            server.start()
            handler.hang()
            try:
                with PolicyClient(address) as postfix:
                    assert_checks_are_answered(node.greylist, degraded=False)
                    assert_checks_are_answered(worker.greylist, degraded=False)
                    assert postfix.ask().startswith("DEFER_IF_PERMIT")
                    assert postfix.ask(protocol_state="DATA") == "DUNNO"  # This request logs a warning.

                    as_application(cluster.stop, 1)
                    as_application(cluster.stop, 2)
                    assert_checks_are_answered(node.greylist, degraded=True)
                    assert_checks_are_answered(worker.greylist, degraded=True)
                    expected = "DUNNO" if on_unavailable == "pass" else "DEFER_IF_PERMIT"
                    assert postfix.ask(sender="new@example.net", instance="2").startswith(expected)

                as_application(cluster._end, 0, type(node).close)  # Unlike `stop`, this closes the worker socket.
                assert_checks_are_answered(node.greylist, degraded=True)
                assert_checks_are_answered(worker.greylist, degraded=True)
                as_application(worker.close)
                assert handler.records == []
            finally:
                handler.release()
    messages = "\n".join(record.getMessage() for record in handler.records)
    assert "without greylisting" in messages
    assert "node-stopped" in messages


def test_no_election_happens_while_the_tick_threads_log(tmp_path, handler):
    def leaders():
        return {(status["leader"], status["term"]) for status in (node.status() for node in cluster.nodes.values())}

    log = get_logger("raftcluster.example")
    with Cluster(tmp_path, 3) as cluster:
        before = leaders()
        handler.hang()
        try:
            for number, node in cluster.nodes.items():
                as_application(node._runtime.call, lambda _: log.warning("on the tick thread"))
                as_application(node.config.set, "key", number)
            eventually(cluster.settled)
            assert leaders() == before
        finally:
            handler.release()
    assert [record.threadName for record in handler.records if record.msg == "on the tick thread"] == [
        "raftcluster-tick"
    ] * 3
