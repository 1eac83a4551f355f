"""No thread is made without supervision, unless this file says how its failure is noticed."""

import ast
import re

import pytest

from tests.support import checkout

PACKAGES = ("raftcluster", "cli", "storage", "transport")
MAKERS = ("Thread", "Timer", "start_new_thread", "start_without_context")
STOPS_NODE = "Its failure stops the node."
ONE_REQUEST = "It serves one request, and the next request gets a new thread."
BY_HAND = [
    ("raftcluster/internal/reporting/log_queue.py", "It writes the log itself, and belongs to no node."),
    ("raftcluster/internal/reporting/log_queue.py", "It writes one message to standard error, as a last resort."),
    ("raftcluster/internal/reporting/log_queue.py", "It closes one log handler at exit, which may hang."),
    ("raftcluster/consensus/runtime.py", STOPS_NODE),
    ("raftcluster/consensus/snapshot_fetcher.py", "A node that gets no copy has the alarm `catching-up`."),
    ("raftcluster/hosts/remote/passwords.py", ONE_REQUEST),
    ("raftcluster/internal/waiting/call_threads.py", "The task that waits gets the error."),
    ("raftcluster/internal/concurrency/context_variables.py", "Each caller of `start_without_context` has a row."),
    ("raftcluster/internal/concurrency/supervision.py", "This makes the supervised threads."),
    ("raftcluster/internal/concurrency/threads.py", "The future has the error, which its caller raises or logs."),
    ("raftcluster/internal/concurrency/threads.py", "Likewise for each call that a pool's thread runs."),
    (
        "raftcluster/internal/throttling/progress.py",
        "It only prints the progress of a command, and belongs to no node.",
    ),
    ("raftcluster/leases/holder.py", "The holder is told that the lease is lost."),
    ("raftcluster/lifecycle/destruction.py", "It closes the node, and the next start finishes its work."),
    ("raftcluster/mail/maillog/merge.py", ONE_REQUEST),
    ("raftcluster/server/call_server.py", ONE_REQUEST),
    ("storage/log.py", STOPS_NODE),
    ("storage/log.py", "The log's own thread makes a segment that this one has not prepared."),
    ("storage/tables.py", STOPS_NODE),
    ("transport/listener.py", ONE_REQUEST),
]
"""This has a row for each place that makes a thread by hand, with the reason why it may."""


def makes_thread(node: ast.AST) -> bool:
    """Return True for a call that makes a thread, and for a subclass of a thread."""
    used = [node.func] if isinstance(node, ast.Call) else node.bases if isinstance(node, ast.ClassDef) else []
    return any(ast.unparse(each).split(".")[-1] in MAKERS for each in used)


@pytest.mark.slow
def test_library_does_not_use_stdlib_thread_pools() -> None:
    """Python's own pools refuse all work once the main thread has returned."""
    pools = re.compile(r"ThreadPoolExecutor|to_thread\(|run_in_executor\(None")
    sources = [path for path in checkout.files() if path.suffix == ".py" and path.parts[0] in PACKAGES]
    found = [path for path in sources if pools.search((checkout.ROOT / path).read_text())]
    assert found == [], "use ThreadPool or in_thread"


def test_every_library_logger_writes_through_a_queue() -> None:
    sources = checkout.sources("raftcluster", "storage", "transport")
    found = [path for path, text in sources.items() if "getLogger(" in text]
    # The relay logs nothing itself. It queues a child's records for loggers of any name.
    assert sorted(found) == [f"raftcluster/internal/reporting/{name}.py" for name in ("log_relay", "loggers")], (
        "use get_logger"
    )


def test_code_that_others_wait_for_queues_its_records_on_every_thread() -> None:
    """A greylist check can reach these packages on its caller's thread, or depends on their locks."""
    shared = "calls consensus events internal leases mail/greylist mail/maillog mail/policy node server"
    folders = ("storage/", "transport/", *(f"raftcluster/{name}/" for name in shared.split()))
    sources = checkout.sources(*PACKAGES)
    found = [path for path, text in sources.items() if path.startswith(folders) and "get_logger(" in text]
    assert found == ["raftcluster/internal/reporting/loggers.py"], "use get_queued_logger"


@pytest.mark.slow
def test_every_thread_is_supervised_or_explicitly_exempt() -> None:
    found = []
    for path in checkout.files():
        if path.suffix == ".py" and path.parts[0] in PACKAGES:
            source = (checkout.ROOT / path).read_text()
            if any(name in source for name in MAKERS):
                found += [str(path) for node in ast.walk(ast.parse(source)) if makes_thread(node)]
    assert sorted(found) == sorted(path for path, _ in BY_HAND), (
        "use Background, SupervisedPart.new_thread or run_on_thread"
    )
