"""A worker's retry never applies a change twice, even if the cluster has evicted the first attempt's result."""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

import pytest

from raftcluster import OutcomeUnknown, Unavailable, Worker, WorkerServer, once
from raftcluster.config.local_keys import LocalValues
from raftcluster.consensus.ports import Bounds
from raftcluster.errors import Removed, StorageFailed
from raftcluster.internal.waiting.wait_queues import Outlook, WaitQueues
from raftcluster.objects import Counter, Queue
from raftcluster.server import client_connection
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

KEPT_RESULTS = 32
PATIENT = 60.0


class Visits(Counter, name="visits"): ...


class Filler(Counter, name="filler"): ...


class Jobs(Queue[str], name="jobs"): ...


class LossyHost:
    """A node that keeps few results, with a worker socket that can lose answers or calls."""

    def __init__(self, cluster, path):
        self.cluster = cluster
        self.path = path
        self.worker = Worker(path, patience=PATIENT)
        self.serve()

    @property
    def node(self):
        return self.cluster[0]

    def serve(self):
        self.server = WorkerServer(self.node, self.path)
        self.server.start()

    def lose_answers(self):
        """Have the node execute changes, but answer none of them."""
        self.server._propose = self._unanswered(self.server._propose)
        self.server._submit = self._unanswered(self.server._submit)
        write_in_loop = self.server._write_in_loop

        async def never_ending(steps, **named):
            await steps(**named)
            await asyncio.Event().wait()

        self.server._write_in_loop = lambda *call: write_in_loop(*call[:-1], partial(never_ending, call[-1]))

    def _unanswered(self, execute):
        lost = set()
        post = self.server._post
        self.server._post = lambda to, number, answer: (to, number) in lost or post(to, number, answer)

        def losing(connection, message, *more):
            if message.id is not None:
                lost.add((connection, message.number))
            execute(connection, message, *more)

        return losing

    def forget_results(self):
        for _ in range(2 * KEPT_RESULTS):
            Filler(self.node).add()

    def restart(self, *, forgets):
        """Restart the node. If it `forgets`, all earlier results are gone before the worker gets through again."""
        self.server.close()
        self.cluster.stop(0)
        self.cluster.start(0)
        if forgets:
            self.forget_results()
        self.serve()


@pytest.fixture
def host(tmp_path):
    with Cluster(1, Visits, Filler, Jobs, mail=False, replay=False, bounds=Bounds(ring=KEPT_RESULTS)) as cluster:
        host = LossyHost(cluster, tmp_path / "workers.sock")
        host.forget_results()
        yield host
        host.worker.close()
        host.server.close()


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor(1)
    yield pool
    pool.shutdown(wait=False)


def add_by_submit(visits):
    outcome = Future()
    visits.add.submit(lambda value, error: outcome.set_exception(error) if error else outcome.set_result(value))
    return outcome.result(PATIENT)


def add_by_batch(visits):
    batch = visits.add.batch()
    batch.add()
    (value,) = batch.call()
    return value


WAYS = {
    "call": lambda visits: visits.add(),
    "asyncio": lambda visits: asyncio.run(visits.aadd()),
    "submit": add_by_submit,
    "batch": add_by_batch,
}


@pytest.mark.parametrize("way", WAYS)
def test_retry_is_not_reapplied_after_its_result_is_evicted(host, threads, way):
    host.lose_answers()
    call = threads.submit(WAYS[way], Visits(host.worker, deadline=PATIENT))
    eventually(lambda: Visits(host.node).get() == 1)
    host.restart(forgets=True)
    with pytest.raises(OutcomeUnknown, match="older than the results"):
        call.result(PATIENT)
    assert Visits(host.node).get() == 1


def test_retry_after_a_restart_returns_the_original_result(host, threads):
    host.lose_answers()
    call = threads.submit(Visits(host.worker, deadline=PATIENT).add)
    eventually(lambda: Visits(host.node).get() == 1)
    host.restart(forgets=False)
    assert call.result(PATIENT) == 1
    assert Visits(host.node).get() == 1


def test_dropped_command_is_retried_on_a_long_lived_connection(host, threads, monkeypatch):
    monkeypatch.setattr(client_connection, "BEGUN_SECONDS", 0.0)
    visits = Visits(host.worker, deadline=PATIENT)
    visits.add()
    host.forget_results()
    dropped = []
    host.server._propose = lambda *call: dropped.append(call)
    call = threads.submit(visits.add)
    eventually(lambda: dropped)
    host.restart(forgets=False)
    assert call.result(PATIENT) == 2


def test_late_retry_does_not_overwrite_a_newer_value(host, threads):
    host.lose_answers()
    call = threads.submit(host.worker.config.set, "a", "first", deadline=PATIENT)
    eventually(lambda: host.node.config.get("a") == "first")
    host.node.config.set("a", "second")
    host.restart(forgets=True)
    with pytest.raises(OutcomeUnknown, match="older than the results"):
        call.result(PATIENT)
    assert host.node.config.get("a") == "second"


def test_reusing_the_id_of_a_timed_out_call_does_not_apply_it_twice(host):
    request = os.urandom(16)
    Filler(host.worker).add()
    host.lose_answers()
    with pytest.raises(OutcomeUnknown), once(request):
        Visits(host.worker, deadline=1.0).add()
    eventually(lambda: Visits(host.node).get() == 1)
    host.restart(forgets=True)
    with once(request):
        assert Visits(host.worker).add() == 1
    assert Visits(host.node).get() == 1


def test_late_retry_of_queue_get_does_not_take_a_second_item(host, threads):
    for job in ("first", "second"):
        Jobs(host.node).put(job)
    host.lose_answers()
    applied = host.node._runtime.change_count("jobs")
    call = threads.submit(Jobs(host.worker, deadline=1.0).get, wait=None, lifetime=3_600.0)
    eventually(lambda: host.node._runtime.change_count("jobs") != applied)
    eventually(lambda: host.worker._client.connection()._attempts.unresolved, what="the first attempt has timed out")
    host.restart(forgets=True)
    with pytest.raises(OutcomeUnknown, match="older than the results"):
        call.result(PATIENT)
    assert Jobs(host.node).take().item == "second"


@pytest.mark.parametrize("refusal", [Removed, StorageFailed, Unavailable])
def test_outcome_is_unknown_if_a_response_is_lost_and_the_retry_is_rejected(host, threads, refusal):
    def refuse(*_):
        raise refusal("the node has stopped")

    host.lose_answers()
    call = threads.submit(Visits(host.worker, deadline=PATIENT).add)
    eventually(lambda: Visits(host.node).get() == 1)
    host.server._propose = refuse
    for connection in list(host.server._connections):
        host.server._loop.call_soon_threadsafe(connection.close)
    with pytest.raises(OutcomeUnknown, match="the node has stopped"):
        call.result(PATIENT)
    with pytest.raises(refusal):
        Visits(host.worker).add()


@pytest.mark.parametrize("value", ["new", None], ids=["set", "delete"])
def test_outcome_of_a_local_change_is_unknown_if_its_response_is_lost(host, threads, monkeypatch, value):
    def refuse(*_):
        raise StorageFailed("the disk has failed")

    host.node.config.local.set("local/key", "old")
    local = host.worker.config.local
    host.lose_answers()
    call = threads.submit(local.set, "local/key", value) if value else threads.submit(local.delete, "local/key")
    eventually(lambda: host.node.config.local.get("local/key") == value)
    monkeypatch.setattr(LocalValues, "put", refuse)
    del host.server._submit
    for connection in list(host.server._connections):
        host.server._loop.call_soon_threadsafe(connection.close)
    with pytest.raises(OutcomeUnknown):
        call.result(PATIENT)


def test_outcome_stays_unknown_if_the_retry_is_rejected():
    def attempt(is_repeated, is_prompted):
        raise Removed("the node was removed") if is_repeated else OutcomeUnknown("no result came in time")

    with pytest.raises(OutcomeUnknown, match="the node was removed"):
        WaitQueues().wait("line", PATIENT, lambda: Outlook(free=1), attempt)
