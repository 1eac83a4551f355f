"""The errors that callers get when a node fails permanently while their operations are in flight."""

from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import NoReturn

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.codec import Value
from raftcluster.consensus.replica import Replica
from raftcluster.errors import OutcomeUnknown, RaftclusterError, StorageFailed
from raftcluster.storage.tables import LmdbTableStore
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

SECONDS = 60.0
Answers = SimpleQueue[tuple[Value | None, RaftclusterError | None]]


def outcome_after_failure(node: Node, when: Callable[[Replica], bool]) -> tuple[Value | None, RaftclusterError | None]:
    """Submit an operation, fail the node at the first step in which `when` holds, and return the outcome."""
    runtime, replica = node._runtime, node._replica
    answers: Answers = SimpleQueue()

    def fail() -> None:
        if when(replica):
            raise StorageFailed("the disk broke", subject=node.name)
        runtime.post(fail)

    def begin() -> None:  # Runs on the tick thread, so the first check follows the step that takes the operation.
        command = ["set", "a/key", 1, "", "", node.name, None]
        node.submit("config", command, lambda value, error: answers.put((value, error)), deadline=SECONDS)
        fail()

    runtime.post(begin)
    return answers.get(timeout=SECONDS)


def test_node_failure_after_sending_a_write_reports_an_unknown_outcome(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]

        def is_sent(replica: Replica) -> bool:  # Ignores the new cluster's own operations.
            return any(p.sent_at is not None and b"a/key" in p.packed for p in replica.outbox._pending.values())

        value, error = outcome_after_failure(node, is_sent)
        assert value is None
        assert isinstance(error, OutcomeUnknown), error
        assert isinstance(node.failure, StorageFailed)


def test_unsent_write_gets_a_storage_error_when_the_node_fails(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        value, error = outcome_after_failure(cluster.nodes[0], lambda replica: True)
        assert value is None
        assert isinstance(error, StorageFailed), error


class FailedTableStore(LmdbTableStore):
    """Tables that fail before a listener is attached, as they can because leftover runs are moved from the start."""

    def __init__(self, path: Path, *, log: Callable[[], int]) -> None:
        super().__init__(path, log=log)
        eventually(lambda: self.health == "failed", what="they have failed")

    def _next_job(self) -> NoReturn:
        raise StorageFailed("the disk broke")


def test_storage_failure_at_startup_stops_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a failure used to go unnoticed.

    Applied changes waited in memory for checkpoints that were never written, until nothing was applied any more.
    """
    (port,) = free_ports(1)
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=("127.0.0.1", port), product="mta/1")
    monkeypatch.setattr("raftcluster.node.storage.LmdbTableStore", FailedTableStore)
    node = Node.open(tmp_path / "mx1", product="mta/1", ready_seconds=0)
    try:
        eventually(lambda: node.failure is not None, what="the node stops")
        assert isinstance(node.failure, StorageFailed)
    finally:
        node.close()
