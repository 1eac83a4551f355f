"""A defective command or read fails alone and says why, while the nodes go on and stay equal."""

import asyncio
import os
import threading
from contextlib import nullcontext

import pytest

from raftcluster import Refusal, Rejected, once
from raftcluster.consensus.operations import REJECTED
from raftcluster.objects import Queue, Replicated, Table, command, read
from raftcluster.testing import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

SURROUNDINGS = {}
"""What the commands reach as globals: a `node`, its `worker`, and a `watch` and a `lease` that were made there."""


class Jobs(Queue[str], name="jobs"): ...


WAITS = {
    "command": lambda host: Jobs(host).put("job"),
    "read": lambda host: len(Jobs(host)),
    "queue": lambda host: Jobs(host).get(),
    "local queue": lambda host: Jobs(host, consistency="local").get(),
    "acall": lambda host: asyncio.run(Jobs(host).put.acall("job")),
    "aread": lambda host: asyncio.run(Jobs(host).is_ready.acall()),
    "aget": lambda host: asyncio.run(Jobs(host).aget()),
    "aset": lambda host: asyncio.run(host.config.aset("key", 1)),
    "aacquire": lambda host: asyncio.run(host.lease("other", seconds=60, wait=60).aacquire()),
    "arelease": lambda host: asyncio.run(SURROUNDINGS["lease"].arelease()),
    "propose": lambda host: host.propose("jobs", ["put", {"item": "job"}]),
    "config": lambda host: host.config.set("key", 1),
    "check": lambda host: host.greylist.check(client="192.0.2.1", sender="a@example.org", recipient="b@example.org"),
    "lease": lambda host: host.lease("other", seconds=60, wait=60).acquire(),
    "release": lambda host: SURROUNDINGS["lease"].release(),
    "wait_lost": lambda host: SURROUNDINGS["lease"].wait_lost(),
    "watch": lambda host: next(SURROUNDINGS["watch"]),
}


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


class Defects(Replicated, name="defects"):
    rows = Table(int)

    @command
    def endless(self, depth: int) -> None:
        self.rows[depth] = 1
        self.endless(depth + 1)

    @command
    def wait_in_command(self, way: str, host: str) -> None:
        self.rows[way] = 1
        WAITS[way](SURROUNDINGS[host])

    @read
    def wait_in_read(self, way: str, host: str) -> None:
        WAITS[way](SURROUNDINGS[host])

    @command
    def fail(self, text: str) -> None:
        raise ValueError(f"{text} in thread {threading.get_ident()}")

    @read
    def fail_in_read(self, text: str) -> None:
        raise ValueError(text)

    @command
    def fail_without_text(self) -> None:
        raise Unprintable

    @command
    def forget_return(self) -> int:
        pass


@pytest.fixture(scope="module")
def cluster():
    # Another process would lack `SURROUNDINGS`, so the commands are not replayed there.
    with Cluster(3, Defects, Jobs, replay=False) as running:
        node = running[0]
        with Defects(node).rows.watch() as watch, node.lease("held", seconds=600) as lease:
            SURROUNDINGS.update(node=node, worker=running.worker(0), watch=watch, lease=lease)
            yield running


@pytest.fixture(params=["node", "worker"])
def defects(request, cluster):
    return Defects(cluster[0] if request.param == "node" else cluster.worker(0))


def assert_unchanged(cluster):
    for node in cluster:
        assert len(Defects(node).rows) == 0
        assert len(Jobs(node)) == 0


def test_infinitely_recursive_command_fails_on_every_node(cluster):
    request = os.urandom(16)
    for node in cluster:
        with once(request), pytest.raises(Refusal, match="RecursionError: the calls of endless nest too") as caught:
            Defects(node).endless(0)
        assert caught.value.code == "machine-failed"
    assert_unchanged(cluster)


@pytest.mark.nightly
@pytest.mark.parametrize("host", ["node", "worker"])
@pytest.mark.parametrize("way", WAITS)
def test_blocking_call_inside_a_command_or_read_is_rejected(cluster, way, host):
    defects = Defects(cluster[0])
    for call in (defects.wait_in_command, defects.wait_in_read):
        with pytest.raises(Rejected, match="a command or read must not wait"):
            call(way, host)
    assert_unchanged(cluster)
    assert SURROUNDINGS["lease"].held


def test_error_for_blocking_inside_a_command_is_stable_across_releases(cluster):
    text = "a callback on the tick thread must not wait"
    for way, remedy in (("command", "use submit"), ("read", "read locally")):
        request = os.urandom(16)
        for node in cluster:
            with once(request), pytest.raises(Rejected):
                Defects(node).wait_in_command(way, "node")
            stored = node._runtime.call(lambda replica, request=request: replica.applier.results(request))
            assert stored == [[REJECTED, "rejected", text, "thread", remedy]]


def test_failed_command_reports_the_local_exception_message(cluster):
    request = os.urandom(16)
    for node in cluster:
        thread = node.query("defects", lambda tables, time: threading.get_ident(), consistency="local")
        with once(request), pytest.raises(Refusal, match=f"failed: ValueError: no stock in thread {thread} "):
            Defects(node).fail("no stock")


@pytest.mark.parametrize("has_ids", [False, True])
def test_concurrent_failing_commands_report_their_own_messages(defects, has_ids):
    async def fail(number):
        with once(os.urandom(16)) if has_ids else nullcontext():
            await defects.fail.acall(f"number {number}")

    async def together():
        return await asyncio.gather(*map(fail, range(5)), return_exceptions=True)

    errors = asyncio.run(together())
    for number, error in enumerate(errors):
        assert f"ValueError: number {number} in" in str(error)


def test_missing_return_value_is_reported_as_a_type_error(defects):
    with pytest.raises(Refusal, match=r"TypeError: the result of defects.forget_return: None.* where int"):
        defects.forget_return()


def test_exceptions_in_reads_and_commands_produce_readable_messages(defects):
    with pytest.raises(Refusal, match="the read failed: ValueError: no stock"):
        defects.fail_in_read("no stock")
    with pytest.raises(Refusal, match=r"ValueError: x{500} \("):
        defects.fail("x" * 100_000)
    with pytest.raises(Refusal, match=r"failed: Unprintable \("):
        defects.fail_without_text()
