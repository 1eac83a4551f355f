"""The node's threads block SIGPIPE, but the processes that are started on them must end with their pipeline."""

import queue
import signal
import subprocess
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from raftcluster.internal.concurrency.supervision import SupervisedPart, allowing_sigpipe
from raftcluster.node.alarms.outlets import run_command
from raftcluster.node.hook import Hook
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS

pytestmark = pytest.mark.usefixtures("real_nodes")

ENDS_AT_SIGPIPE = "kill -PIPE $$"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, mail=False, replay=False) as running:
        yield running


def run_child() -> int:
    return subprocess.run(["/bin/bash", "-c", ENDS_AT_SIGPIPE], check=False).returncode


def on_a_thread_of_the_node(work: Any) -> Any:
    results: queue.Queue[Any] = queue.Queue()
    SupervisedPart("test").new_thread(lambda: results.put(work())).start()
    return results.get(timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize("kind", ["node", "worker"])
@pytest.mark.parametrize("call", ["apply", "on_leader"])
def test_subprocess_started_by_a_callback_receives_sigpipe(cluster: Cluster, kind: str, call: str) -> None:
    host = cluster[0] if kind == "node" else cluster.worker(0)
    codes: queue.Queue[int] = queue.Queue()
    if call == "apply":
        host.config.apply("a/", lambda values, revision: codes.put(run_child()))
    else:
        host.on_leader(lambda leader: codes.put(run_child()))
    assert codes.get(timeout=PATIENCE_SECONDS) == -signal.SIGPIPE


def test_subprocess_started_by_a_hook_receives_sigpipe() -> None:
    hook = Hook("extension", "status", is_built_in=True)
    assert on_a_thread_of_the_node(lambda: hook.ask(run_child)) == -signal.SIGPIPE


def test_alarm_command_runs_with_default_sigpipe_handling() -> None:
    change: Any = SimpleNamespace(alarm=SimpleNamespace(to_value=dict, title=""), is_raised=False, message="")
    command = f"exec /bin/bash -c '{ENDS_AT_SIGPIPE}'"
    assert on_a_thread_of_the_node(lambda: run_command(command, change, "", "")) == f"exit status {-signal.SIGPIPE}"


def test_pending_sigpipe_is_discarded_before_unblocking() -> None:
    received = []

    def work() -> set[Any]:
        signal.raise_signal(signal.SIGPIPE)
        with allowing_sigpipe():
            pass
        return set(signal.pthread_sigmask(signal.SIG_BLOCK, []))

    former = signal.signal(signal.SIGPIPE, lambda number, frame: received.append(number))
    try:
        assert signal.SIGPIPE in on_a_thread_of_the_node(work)
    finally:
        signal.signal(signal.SIGPIPE, former)
    assert not received


def test_sigpipe_stays_blocked_if_its_handler_is_the_default() -> None:
    def work() -> set[Any]:
        with allowing_sigpipe():
            return set(signal.pthread_sigmask(signal.SIG_BLOCK, []))

    former = signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    try:
        assert signal.SIGPIPE in on_a_thread_of_the_node(work)
    finally:
        signal.signal(signal.SIGPIPE, former)
