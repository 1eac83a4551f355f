"""Small changes run in the event loop of their task or socket, and fall back to a thread for whatever may take long."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from types import SimpleNamespace

import msgspec
import pytest

from raftcluster import once
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.config.limits import CONFIG_INLINE_BYTES
from raftcluster.config.rules import InvalidValue
from raftcluster.internal.waiting import call_threads, steps
from raftcluster.server.call_server import CallServer
from raftcluster.testing import Cluster
from tests.support.helpers import NEVER_SECONDS, PATIENCE_SECONDS, eventually
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

WRITES = {
    "config.set": lambda at, n: at.config.aset(f"a/{n}", n),
    "config.transact": lambda at, n: at.config.atransact([], [("set", "a/b", n)]),
    "greylist.configure": lambda at, n: at.greylist.aconfigure({"delay": 300 + n}),
    "greylist.lists.add": lambda at, n: at.greylist.lists.aadd("allow", "sender", f"u{n}@example.net", replace=True),
    "notifications.publish": lambda at, n: at.notifications.apublish("info", f"news {n}"),
    "notifications.forget": lambda at, n: at.notifications.aforget("nobody"),
    "quarantine.configure": lambda at, n: at.quarantine.aconfigure({"retention": 86_400 + n}),
    "quarantine.discard": lambda at, n: at.quarantine.adiscard(f"{n:032x}"),
}


class Limits(msgspec.Struct):
    per_hour: int = 100


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, replay=False) as made:
        made[0].config.register("limits", Limits)
        yield made


@pytest.fixture(params=["node", "worker"])
def handle(request, cluster):
    return cluster[0] if request.param == "node" else cluster.worker(0)


@pytest.fixture
def on_threads(monkeypatch):
    """A list that gets an item for each call that a task or a socket hands to a thread."""
    found = []
    hand_over, submit = call_threads._hand_over, CallServer._submit
    monkeypatch.setattr(call_threads, "_hand_over", lambda work: found.append(work) or hand_over(work))
    monkeypatch.setattr(CallServer, "_submit", lambda *given: found.append(given[2].method) or submit(*given))
    return found


@pytest.mark.parametrize("name", WRITES)
def test_small_write_needs_no_thread(handle, on_threads, name):
    async def write():
        await asyncio.gather(*(WRITES[name](handle, number) for number in range(30)))

    asyncio.run(write())
    assert on_threads == []


def test_look_up_runs_on_the_calling_thread_unless_the_tick_thread_is_busy(cluster):
    runtime = cluster[0]._runtime

    @steps.stepwise
    async def reading_thread():
        return await steps.look_up(runtime, "config", lambda tables, now: threading.get_ident())

    eventually(lambda: reading_thread() == threading.get_ident())
    assert runtime.call(lambda replica: reading_thread(), deadline=NEVER_SECONDS) != threading.get_ident()


def test_check_sees_changes_of_the_lists_while_the_indexer_rests(monkeypatch):
    monkeypatch.setattr("raftcluster.mail.greylist.lists.indexer.SHORTEST_REST_SECONDS", NEVER_SECONDS)
    with Cluster(1, replay=False) as cluster:
        greylist = cluster[0].greylist
        for sender in ("anna@example.net", "berta@example.net", "carla@example.net"):
            greylist.lists.add("allow", "sender", sender)
            assert greylist.check(client="192.0.2.1", sender=sender, recipient="me@example.org").reason == "allowed"
            greylist.lists.remove("allow", "sender", sender)
            assert greylist.check(client="192.0.2.1", sender=sender, recipient="me@example.org").reason != "allowed"


def test_more_writes_than_slots_all_succeed(handle):
    async def write():
        return await asyncio.gather(*(handle.config.aset("flood", n) for n in range(3 * steps.WRITES_AT_ONCE)))

    assert len(set(asyncio.run(write()))) == 3 * steps.WRITES_AT_ONCE


def test_worker_holds_back_the_writes_that_would_only_use_up_their_deadlines_at_the_node(cluster, monkeypatch):
    config = cluster.worker(0).config
    unanswered = set()
    sizes = []
    await_ = NodeConnection.await_

    async def counting(connection, outgoing):
        unanswered.add(outgoing.id)
        sizes.append(len(unanswered))
        try:
            return await await_(connection, outgoing)
        finally:
            unanswered.remove(outgoing.id)

    async def write():
        await asyncio.gather(*(config.aset("flood", n) for n in range(2 * steps.WRITES_AT_ONCE)))

    monkeypatch.setattr(NodeConnection, "await_", counting)
    asyncio.run(write())
    assert max(sizes) == steps.WRITES_AT_ONCE


def test_write_succeeds_although_another_task_blocks_the_loop_past_its_deadline(cluster, monkeypatch):
    config = cluster[0].config
    blocked = []
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + sum(blocked))
    monkeypatch.setattr("raftcluster.config.api.time", clock)
    monkeypatch.setattr(steps, "LEAST_SECONDS", PATIENCE_SECONDS)

    async def write():
        asyncio.get_running_loop().call_soon(blocked.append, 2 * PATIENCE_SECONDS)
        return await config.aset("a/b", 1, deadline=PATIENCE_SECONDS)

    assert asyncio.run(write()) == config.revision()


def test_each_change_of_a_burst_becomes_an_event(cluster):
    node = cluster[0]

    async def write():
        return await asyncio.gather(*(node.greylist.aconfigure({"delay": 300 + n}) for n in range(300)))

    def recorded():
        return {each["fields"]["revision"] for each in node.events() if each["event"] == "greylist-configured"}

    revisions = set(asyncio.run(write()))
    eventually(lambda: revisions <= recorded())


def test_write_that_starts_over_on_a_thread_is_checked_and_applied_once(handle, on_threads):
    request = os.urandom(16)

    async def write(value):
        with once(request):
            return await handle.config.aset("limits/per_hour", value)

    with pytest.raises(InvalidValue):
        asyncio.run(write("many"))
    revision = asyncio.run(write(5))
    assert on_threads
    with once(request):
        assert handle.config.set("limits/per_hour", 5) == revision
    assert (handle.config.revision(), handle.config.get("limits/per_hour")) == (revision, 5)


def test_large_value_and_iterator_go_to_a_thread(cluster, on_threads):
    config = cluster[0].config
    asyncio.run(config.aset("large", "x" * 2 * CONFIG_INLINE_BYTES))
    asyncio.run(config.atransact(iter([]), [("set", "limits/per_hour", 7)]))
    assert len(on_threads) == 2
    assert config.get("limits/per_hour") == 7


def test_small_value_is_never_uploaded():
    assert 4 * steps.SMALL_LENGTH + 9 * steps.SMALL_ITEMS < CONFIG_INLINE_BYTES


def test_blocking_call_in_an_event_loop_stays_on_its_thread(cluster):
    @steps.stepwise
    async def thread_of_slow_branch():
        steps.need_thread()
        return await steps.call(threading.get_ident)

    async def write():
        return thread_of_slow_branch(), cluster[0].config.set("a/b", 1)

    assert asyncio.run(write()) == (threading.get_ident(), cluster[0].config.revision())


def test_changes_of_other_keys_share_one_report(monkeypatch):
    monkeypatch.setattr("raftcluster.config.backend.REPORT_SECONDS", NEVER_SECONDS)
    with Cluster(1, replay=False) as cluster:
        config = cluster[0].config
        reconciler = backend_of(config).reconciler

        def reported():
            return [each.revision for each in config.reports()]

        config.apply("watched/", lambda values, revision: None)
        first = config.set("watched/a", 1)
        eventually(lambda: reported() == [first])
        last = [config.set("other/a", number) for number in range(5)][-1]
        eventually(lambda: reconciler._progress()[0] == last and reconciler._is_report_postponed)
        assert reported() == [first]

        watched = config.set("watched/a", 2)
        eventually(lambda: reported() == [watched])


def test_postponed_report_needs_no_further_change(cluster):
    config = cluster[0].config
    with config.apply("watched/", lambda values, revision: None):
        last = [config.set("other/a", number) for number in range(5)][-1]
        eventually(lambda: [each.revision for each in config.reports()] == [last])
