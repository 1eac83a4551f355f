"""What a gateway meets: `Rejected` only for a wrong request, no failure over a remark, no wait behind other calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

from raftcluster import Envelope, LeaseLost, Node, RaftclusterError, Refusal, Rejected, TryAgain, Worker
from raftcluster.objects import Counter, Queue, RateExceeded, RateLimit, read
from raftcluster.server.call_server import WORKER_THREADS, offered_calls
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS
from tests.support.settings_types import define

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

Host = Node | Worker


class Limits(RateLimit, name="limits"): ...


class NextLimits(RateLimit, name="limits"):
    @read
    def added(self) -> int:
        return 1


class Jobs(Queue[int], name="jobs"): ...


class NotDeployed(Counter, name="not_deployed"): ...


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Limits, Jobs, replay=False) as running:
        yield running


@pytest.fixture(params=["node", "worker"])
def host(request: pytest.FixtureRequest, cluster: Cluster) -> Host:
    return cluster[0] if request.param == "node" else cluster.worker(0)


def envelope() -> Envelope:
    made = Envelope("anna@example.net")
    made.rcpt("ben@example.org")
    return made


def load_another_type(host: Host) -> None:
    host.config.register("registered", define("msgspec", {"first": (int, 1)}))
    host.config._typed._registrations.pop("registered")
    host.config.load("registered", define("msgspec", {"second": (int, 1)}))


def check_lost_lease(host: Host) -> None:
    with host.lease("job", seconds=60) as lease:
        pass
    lease.check()


CASES: dict[str, tuple[Callable[[Host], object], type[RaftclusterError]]] = {
    "command of a new object": (lambda host: NotDeployed(host).add(), TryAgain),
    "read of a new object": (lambda host: NotDeployed(host).get(), TryAgain),
    "command of a new state machine": (lambda host: host.propose("not_deployed", None), TryAgain),
    "hold without a store": (lambda host: host.quarantine.hold(envelope(), b"text"), Refusal),
    "headers without a store": (lambda host: host.quarantine.headers("0" * 32), Refusal),
    "release without a store": (lambda host: host.quarantine.release("0" * 32, 1), Refusal),
    "capture without a key": (
        lambda host: host.quarantine.capture(envelope(), digest=bytes(32), size=1, reference="a"),
        Refusal,
    ),
    "settings of another type": (load_another_type, Refusal),
    "lost lease": (check_lost_lease, LeaseLost),
    "negative count": (lambda host: Limits(host).take("anna", -1, limit=1, seconds=1), Rejected),
    "limit": (lambda host: Limits(host).take("anna", limit=0, seconds=1), RateExceeded),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_request_itself_is_rejected(host: Host, case: str) -> None:
    call, kind = CASES[case]
    with pytest.raises(kind) as caught:
        call(host)
    assert isinstance(caught.value, Rejected) == issubclass(kind, Rejected)


def test_what_only_the_workers_release_has_is_not_rejected(cluster: Cluster) -> None:
    with pytest.raises(TryAgain):
        NextLimits(cluster.worker(0)).added()
    with pytest.raises(Refusal):
        cluster.worker(0).call("quota.usage")


@pytest.mark.parametrize("remark", ["x" * 5_000, "\N{SNOWMAN}" * 1_000, "caf\udce9\r\nsecond line\0"], ids=len)
def test_remark_never_fails_the_work(cluster: Cluster, host: Host, remark: str) -> None:
    host.config.set("remarks/key", 1, reason=remark)
    assert host.config.entry("remarks/key").reason[:3] == remark[:3]
    lists = host.greylist.lists
    lists.add("allow", "sender", "anna@example.net", comment=remark, reason=remark)
    lists.remove("allow", "sender", "anna@example.net", reason=remark)
    host.greylist.configure({"delay": 100 + len(remark) % 7}, reason=remark)
    host.greylist.records.forget(sender="anna@example.net", reason=remark)
    host.quarantine.configure({"retention": 86_400 + len(remark)}, reason=remark)
    assert cluster[0].members.prefer([cluster[0].name], reason=remark) == [cluster[0].name]
    jobs = Jobs(host)
    job = jobs.schedule(1, max_attempts=1)
    assert jobs.fail(job, jobs.take().attempt, remark)
    assert [each.reason[:3] for each in jobs.dead_letters() if each.id == job] == [remark[:3]]


@pytest.mark.parametrize("limit", [3, 30])
def test_rate_limit_holds_if_its_seconds_vary(cluster: Cluster, limit: int) -> None:
    passed = 0
    for until_midnight in range(3_600, 3_550, -1):
        with suppress(RateExceeded):
            Limits(cluster[0]).take(f"limit {limit}", limit=limit, seconds=until_midnight)
            passed += 1
    assert passed == limit


@pytest.mark.parametrize(
    ("name", "arguments", "waits"),
    [
        ("quarantine.hold", {}, True),
        ("quarantine.list", {}, True),
        ("config.schema", {}, True),
        ("wait_ready", {}, True),
        ("config.get", {"consistency": 1.0}, True),
        ("quarantine.list", {"consistency": "local"}, False),
        ("config.get", {}, False),
        ("status", {}, False),
        ("maillog.write", {}, False),
    ],
)
def test_only_calls_that_need_no_quorum_share_the_threads_of_local_reads(
    cluster: Cluster, name: str, arguments: dict[str, object], waits: bool
) -> None:
    assert offered_calls(cluster[0])[name].call.waits_for_cluster(arguments) == waits


def test_lookups_that_wait_for_a_quorum_block_no_local_read() -> None:
    async def read_beside_lookups(worker: Worker, unknown: str) -> None:
        lookups = [asyncio.create_task(worker.quarantine.adescribe(unknown)) for _ in range(WORKER_THREADS)]
        await asyncio.sleep(0)
        assert await worker.config.aget("key") == 1
        assert not any(each.done() for each in lookups)
        outcomes = await asyncio.gather(*lookups, return_exceptions=True)
        assert all("no quorum confirms" in str(each) for each in outcomes)

    with Cluster(2, replay=False) as cluster:
        cluster[0].config.set("key", 1, deadline=PATIENCE_SECONDS)
        unknown = cluster[0].quarantine.new_id()
        cluster.stop(1)
        asyncio.run(read_beside_lookups(cluster.worker(0), unknown))
