"""The application's log handlers get the library's records, but cannot hold up its threads."""

import asyncio
import logging
import subprocess
import sys
import threading
import time
import traceback
import unittest  # noqa: TID251 - Applications test with assertLogs.
from contextlib import ExitStack
from contextvars import ContextVar
from types import SimpleNamespace

import pytest

from raftcluster import Worker, once, testing
from raftcluster.cli.log_writer import logging_to_stderr
from raftcluster.internal.concurrency.threads import run_on_thread
from raftcluster.internal.reporting import log_queue
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.reporting.loggers import get_logger, get_queued_logger, queue_foreign_loggers
from raftcluster.internal.retries import request_ids
from tests.support.clusters import Cluster
from tests.support.helpers import eventually

SECONDS = 30
log = get_logger("raftcluster.example")
queued = get_queued_logger(log.name)


class HangingHandler(logging.Handler):
    """Hangs at its first record, until it is thawed."""

    def __init__(self):
        super().__init__()
        self.entered = threading.Event()
        self.thawed = threading.Event()
        self.records = []

    def emit(self, record):
        self.entered.set()
        self.thawed.wait(2 * SECONDS)
        self.records.append(record)

    def take_over(self):
        """Become the library's only handler. A fixture cannot do that, because pytest adds its own afterwards."""
        logging.getLogger("raftcluster").handlers = [self]

    def hang(self):
        self.take_over()
        on_library_thread(log.warning, "first")
        assert self.entered.wait(SECONDS)

    def thaw(self):
        """Return all messages after the first."""
        self.thawed.set()
        assert process_queue()._wait(SECONDS) is None
        return [each.getMessage() for each in self.records[1:]]


def on_library_thread(function, *arguments, **named):
    return run_on_thread("raftcluster-example", function, *arguments, **named).result(SECONDS)


@pytest.fixture
def handler(monkeypatch):
    made = HangingHandler()
    logger = logging.getLogger("raftcluster")
    monkeypatch.setattr(logger, "handlers", [made])
    monkeypatch.setattr(logger, "propagate", False)
    # Nodes of other tests may still be running.
    made.addFilter(logging.Filter(log.name))
    yield made
    made.thaw()


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_blocked_log_handler_does_not_stall_the_cluster(tmp_path, handler, caplog, monkeypatch):
    monkeypatch.setattr(log_queue, "FLUSH_SECONDS", 0.01)
    caplog.set_level(logging.INFO, "raftcluster")
    handler.filters.clear()
    handler.take_over()
    with Cluster(tmp_path, 3) as cluster:
        cluster.stop(2)
        cluster.nodes[0].config.set("key", 1)
    assert handler.records == []
    handler.thaw()
    assert "raftcluster-tick" in {each.threadName for each in handler.records}


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_log_handler_can_call_the_node_without_deadlocking(tmp_path, handler, caplog):
    caplog.set_level(logging.INFO, "raftcluster")
    handler.thawed.set()
    handler.take_over()
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        handler.filters = [lambda record: record.name != log.name or node.config.set("logged", record.msg)]
        node._runtime.call(lambda _: log.warning("on the tick thread"))
        eventually(lambda: node.config.get("logged") == "on the tick thread")
    assert any(each.getMessage().startswith("node-stopped") for each in handler.records)


def test_only_a_flush_stands_in_for_a_queue_without_a_thread(monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(log_queue, "start_without_context", refuse)
    queue, delivered = log_queue.LogQueue(), []
    record = logging.makeLogRecord({"levelno": logging.WARNING})
    queue.put(delivered.append, record)
    assert delivered == []
    queue.flush()
    assert len(delivered) == 1


MULTIPROCESSING_PROGRAM = """
import logging, multiprocessing, multiprocessing.util, sys, threading
from raftcluster import Worker  # In the parent, so that the child does not run the library's exit handler.

is_exiting = threading.Event()

class Handler(logging.Handler):
    def emit(self, record):
        is_exiting.wait()
        for number in range(1_000_000):  # Without a flush, the child is gone before this ends.
            pass
        print(record.getMessage(), flush=True)

def check():
    multiprocessing.util.Finalize(None, is_exiting.set, exitpriority=0)
    worker = Worker(sys.argv[1], patience=0.01)
    worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")

logging.root.addHandler(Handler())
child = multiprocessing.get_context("fork").Process(target=check, daemon=True)
child.start()
child.join(20)
"""


@pytest.mark.slow
def test_multiprocessing_child_does_not_exit_without_its_warning_of_unchecked_mail(tmp_path):
    command = [sys.executable, "-c", MULTIPROCESSING_PROGRAM, str(tmp_path / "absent.sock")]
    assert "without greylisting" in subprocess.check_output(command, text=True, timeout=SECONDS)


FORK_AFTER_CHECK_PROGRAM = """
import logging, os, sys, threading
import raftcluster
from raftcluster.internal.reporting import log_queue

stream_lock, is_writing, may_finish = threading.Lock(), threading.Event(), threading.Event()

class Handler(logging.Handler):
    def emit(self, record):
        with stream_lock:  # Like the lock of a buffered file, a fork does not reset it.
            is_writing.set()
            may_finish.wait()

logging.root.addHandler(Handler())
worker = raftcluster.Worker(sys.argv[1], patience=0.01)
worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
is_writing.wait()
sys.setswitchinterval(3600)  # The handler continues only if the fork waits for it.
if sys.argv[2] == "slow":
    os.register_at_fork(before=may_finish.set)
for seconds in sys.argv[3:]:
    log_queue.FORK_SECONDS = float(seconds)
    if os.fork() == 0:
        print("locked" if stream_lock.locked() else "free", flush=True)
        os._exit(0)
    os.wait()
os._exit(0)
"""


def fork_after_check(tmp_path, *arguments):
    command = [sys.executable, "-c", FORK_AFTER_CHECK_PROGRAM, str(tmp_path / "absent.sock"), *arguments]
    return subprocess.check_output(command, text=True, timeout=SECONDS).split()


@pytest.mark.slow
def test_child_forked_after_a_check_does_not_inherit_a_locked_stream(tmp_path):
    assert fork_after_check(tmp_path, "slow", "3600") == ["free"]


@pytest.mark.slow
def test_hung_handler_delays_only_the_first_fork(tmp_path):
    assert fork_after_check(tmp_path, "hung", "0.01", "3600") == ["locked", "locked"]


def test_callers_thread_logs_as_usual_even_in_an_event_loop(handler):
    async def warn():
        log.warning("in a task")

    threads = []
    handler.addFilter(lambda _: threads.append(threading.current_thread()))
    handler.take_over()
    log.warning("direct")
    asyncio.run(warn())
    assert threads == [threading.current_thread()] * 2


def test_queued_logger_follows_the_configuration_of_its_name(handler, caplog):
    caplog.set_level(logging.WARNING, log.name)
    handler.hang()
    queued.info("below the level")
    log.setLevel(logging.INFO)
    queued.info("enabled")
    assert handler.thaw() == ["enabled"]


def test_queued_record_has_the_origin_and_time_of_its_call(handler):
    handler.hang()
    began = time.time()
    queued.warning("later")
    ended = time.time()
    assert handler.thaw() == ["later"]
    record = handler.records[1]
    assert (record.name, record.pathname, record.thread) == (log.name, __file__, threading.get_ident())
    assert record.funcName == "test_queued_record_has_the_origin_and_time_of_its_call"
    assert began - 1e-6 <= record.created <= ended + 1e-6


@pytest.mark.slow
def test_closing_a_worker_delivers_the_warning_of_its_check(tmp_path, monkeypatch):
    monkeypatch.setattr("raftcluster.mail.greylist.worker._warnings._seconds", 0)
    with unittest.TestCase().assertLogs("raftcluster") as captured, Worker(tmp_path / "absent.sock") as worker:
        worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org", deadline=0.01)
    assert "without greylisting" in "".join(captured.output)


HUNG_EXIT_PROGRAM = """
import logging, logging.handlers, sys, threading
if sys.argv[2] == "gevent":
    from gevent import monkey
    monkey.patch_all()
import raftcluster
from raftcluster.internal.reporting import log_queue

class Handler(logging.Handler):
    def emit(self, record):
        threading.Event().wait()

log_queue.FLUSH_SECONDS = 0.2
logging.root.addHandler(logging.handlers.MemoryHandler(100, target=logging.StreamHandler(sys.stdout)))
logging.root.warning("buffered")
logging.root.addHandler(Handler())
worker = raftcluster.Worker(sys.argv[1], patience=0.01)
print(worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org").action)
"""


@pytest.mark.slow
@pytest.mark.parametrize("threads", ["native", "gevent"])
def test_process_exits_despite_a_hung_handler_and_closes_the_others(tmp_path, threads):
    command = [sys.executable, "-c", HUNG_EXIT_PROGRAM, str(tmp_path / "absent.sock"), threads]
    result = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=True)
    assert result.stdout.splitlines()[:2] == ["pass", "buffered"]
    assert "logging is blocked or slow" in result.stderr


def test_faulty_filter_does_not_fail_the_caller(handler, capsys):
    handler.addFilter(lambda _: ContextVar("request").get())
    handler.take_over()
    log.warning("direct")
    assert "cannot log 'direct'" in capsys.readouterr().err


def test_logger_of_the_applications_class_is_constructed_once_and_keeps_its_state(monkeypatch):
    constructed, handled = [], []

    class TaggingLogger(logging.Logger):
        def __init__(self, name):
            super().__init__(name)
            self.tag = ""
            constructed.append(name)

        def callHandlers(self, record):  # noqa: N802
            handled.append(f"{self.tag}: {record.msg}")

    manager = logging.Manager(logging.root)
    manager.setLoggerClass(TaggingLogger)
    monkeypatch.setattr(logging.Logger, "manager", manager)
    logger = get_logger("raftcluster.tagged")
    monkeypatch.undo()
    logger.tag = "shop"
    logger.warning("direct")
    on_library_thread(logger.warning, "queued")
    assert process_queue()._wait(SECONDS) is None
    assert handled == ["shop: direct", "shop: queued"]
    assert constructed == [logger.name]


def test_handle_of_the_applications_class_sees_each_record_once(monkeypatch):
    handled = []

    class RedactingLogger(logging.Logger):
        def handle(self, record):
            record.msg = f"redacted {record.msg}"
            super().handle(record)

        def callHandlers(self, record):  # noqa: N802
            handled.append(record.msg)

    manager = logging.Manager(logging.root)
    manager.setLoggerClass(RedactingLogger)
    monkeypatch.setattr(logging.Logger, "manager", manager)
    loggers = get_logger("raftcluster.redacted"), get_queued_logger("raftcluster.redacted")
    monkeypatch.undo()
    for logger in loggers:
        logger.warning("text")
        on_library_thread(logger.warning, "text")
    assert process_queue()._wait(SECONDS) is None
    assert handled == ["redacted text"] * 4


def test_record_names_its_caller_and_the_stack_names_the_real_files(handler):
    stack, places = [], []
    handler.addFilter(lambda record: places.append(record.pathname) or stack.extend(traceback.extract_stack()))
    handler.take_over()
    log.warning("direct")
    assert places == [__file__]
    assert get_logger.__code__.co_filename in [each.filename for each in stack]


def test_handler_on_the_callers_thread_is_outside_its_once_block(handler):
    request, seen = ContextVar("request"), []
    handler.addFilter(lambda _: seen.append((request.get(), request_ids._ids.get())))
    handler.take_over()
    request.set(1)
    with once("work"):
        log.warning("direct")
    assert seen == [(1, None)]


@pytest.mark.slow
def test_blocked_log_handler_does_not_delay_on_lost_when_a_worker_closes(handler, monkeypatch):
    monkeypatch.setattr(log_queue, "FLUSH_SECONDS", 0.01)
    lost = []
    handler.filters = [lambda record: record.name in (log.name, "raftcluster.lease")]
    with testing.Cluster(1, mail=False, replay=False) as cluster:
        worker = cluster.worker(0)
        lease = worker.lease("job", on_lost=lost.append)
        lease.acquire()
        handler.hang()
        worker.close()
        assert (lost, handler.records) == (["the node was closed"], [])
        assert handler.thaw() == ["the lease job is lost: the node was closed"]


def test_queued_record_preserves_its_source_location_and_arguments(handler):
    handler.hang()
    peers, error = ["mx1"], ValueError()
    on_library_thread(log.error, "peers: %s", peers, exc_info=error)
    on_library_thread(lambda: log.warning("peer %s", "mx2"))
    peers.clear()
    logging.getLogger("raftcluster").removeHandler(handler)
    assert handler.thaw() == ["peers: ['mx1']", "peer mx2"]
    _, failure, warning = handler.records
    assert (failure.name, failure.levelname, failure.threadName) == (log.name, "ERROR", "raftcluster-example")
    assert failure.exc_info[1] is error
    assert (warning.msg, warning.pathname) == ("peer %s", __file__)


def test_log_filter_sees_the_callers_context_variables(handler, monkeypatch):
    handler.hang()
    request, seen = ContextVar("request"), []
    monkeypatch.setattr(log, "filters", [lambda _: seen.append((request.get(), request_ids._ids.get()))])
    request.set(1)
    with once("work"):
        queued.warning("filtered out")
    request.set(2)
    assert seen == []
    assert handler.thaw() == []
    assert seen == [(1, None)]


def test_full_queue_does_not_drop_critical_records(handler, monkeypatch):
    monkeypatch.setattr(log_queue, "LOG_LINES", 2)
    monkeypatch.setattr(log_queue, "LIVE_TRACEBACKS", 1)
    handler.hang()
    for number in range(5):
        on_library_thread(log.error, number, exc_info=ValueError("cause"))
    on_library_thread(log.critical, "fatal")
    on_library_thread(log.error, "late")
    dropped = "log lines were dropped here: logging was blocked or too slow"
    assert handler.thaw() == ["0", "1", f"3 {dropped}", "fatal", f"1 {dropped}"]
    _, stand_in, frames = handler.records[2].exc_info
    assert (str(stand_in), frames, handler.records[2].exc_text) == ("ValueError: cause", None, "ValueError: cause")


def test_critical_records_are_printed_to_stderr_when_a_flush_times_out(handler, monkeypatch, capfd):
    monkeypatch.setattr(log_queue, "FLUSH_SECONDS", 0.01)
    monkeypatch.setattr(log_queue, "LAST_RESORT_SECONDS", SECONDS)
    handler.hang()
    on_library_thread(log.critical, "fatal")
    process_queue().flush()
    assert "records have not been written\nraftcluster: fatal\n" in capfd.readouterr().err


def test_handler_still_receives_records_after_raising_an_exception(handler, capsys):
    handler.hang()
    handler.addFilter(lambda record: record.msg != "bad" or sys.exit())
    on_library_thread(log.warning, "bad")
    on_library_thread(log.warning, "good")
    assert handler.thaw() == ["good"]
    assert "cannot log 'bad'" in capsys.readouterr().err


def test_third_party_logging_stays_synchronous_on_application_threads(handler, monkeypatch):
    queue_foreign_loggers("foreign")
    foreign, seen = logging.getLogger("foreign"), []
    monkeypatch.setattr(foreign, "propagate", False)
    monkeypatch.setattr(foreign, "filters", [*foreign.filters, lambda record: seen.append(record.msg)])
    handler.hang()
    on_library_thread(foreign.warning, "library")
    foreign.warning("application")
    handler.thaw()
    assert seen == ["application", "library"]


def test_logging_does_not_block_when_stderr_is_blocked(monkeypatch):
    thawed, written = threading.Event(), []
    stream = SimpleNamespace(write=lambda text: thawed.wait() and written.append(text), flush=lambda: None)
    with monkeypatch.context() as patch, ExitStack() as cleanup:
        patch.setattr(sys, "stderr", stream)
        patch.setattr(logging.root, "handlers", [])
        cleanup.callback(logging.root.setLevel, logging.root.level)
        cleanup.enter_context(logging_to_stderr("warning"))
        cleanup.callback(thawed.set)
        on_library_thread(logging.getLogger("app.example").warning, "one")
        on_library_thread(log.warning, "two")
    lines = [each.split(" ", 2)[2] for each in written if ".example: " in each]
    assert lines == ["WARNING app.example: one\n", "WARNING raftcluster.example: two\n"]


FORKING_PROGRAM = """
import logging.config, os, threading
from raftcluster.internal.reporting.loggers import get_queued_logger

log = get_queued_logger("raftcluster.example")
thawed, parent = threading.Event(), os.getpid()

class Handler(logging.Handler):
    def emit(self, record):
        if os.getpid() == parent:
            thawed.wait()
        print(record.msg, flush=True)

def refuse(thread):
    raise RuntimeError("can't start new thread")

loggers = {"raftcluster": {"handlers": ["own"]}}
logging.config.dictConfig({"version": 1, "handlers": {"own": {"()": Handler}}, "loggers": loggers})
log.warning("one")
log.warning("two")
for name in ("child", "threadless"):
    if os.fork() == 0:
        if name == "threadless":
            threading.Thread.start = refuse
        log.warning(name)
        raise SystemExit
    os.wait()
thawed.set()
"""


@pytest.mark.slow
def test_forked_child_does_not_repeat_the_parents_queued_records():
    printed = subprocess.check_output([sys.executable, "-c", FORKING_PROGRAM], text=True, timeout=SECONDS)
    assert printed.split() == ["child", "threadless", "one", "two"]
