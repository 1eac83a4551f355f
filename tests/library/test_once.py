"""A retried `once` block applies its commands once, reacquires its leases, and never gets another call's result."""

import asyncio
import contextvars
import hashlib
import itertools
import multiprocessing
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from queue import SimpleQueue

import pytest

from raftcluster import LeaseHeld, Node, Rejected, Worker, once
from raftcluster.objects import Counter, Dict, Queue, QueueFull, RateExceeded, RateLimit
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

Host = Node | Worker
Hold = Callable[[Host, str, Callable[[], object]], int]


class Runs(Counter, name="runs"): ...


class Jobs(Queue[str], name="jobs"): ...


class Slots(Queue[str], name="slots"): ...


class Limits(RateLimit, name="limits"): ...


def quotas_with_default(default: int) -> tuple[type, type]:
    """Return the classes of one release of a program. A new default needs no new version."""

    @dataclass
    class Quota:
        size: int = default

    class Quotas(Dict[str, Quota], name="quotas"): ...

    return Quota, Quotas


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, Runs, Jobs, Slots, Limits) as running:
        yield running


@pytest.fixture(params=["node", "worker"])
def host(request: pytest.FixtureRequest, cluster: Cluster) -> Host:
    return cluster[0] if request.param == "node" else cluster.worker(0)


@pytest.fixture
def name() -> str:
    return os.urandom(8).hex()


def hold_in_thread(host: Host, name: str, work: Callable[[], object]) -> int:
    """Do the work under the lease, and return the lease's token."""
    with host.lease(name, seconds=60) as lease:
        work()
        return lease.token


def hold_in_task(host: Host, name: str, work: Callable[[], object]) -> int:
    """Do the same as `hold_in_thread`, from asyncio."""

    async def hold() -> int:
        async with host.lease(name, seconds=60) as lease:
            await asyncio.to_thread(work)
            return lease.token

    return asyncio.run(hold())


@pytest.mark.slow
@pytest.mark.parametrize("hold", [hold_in_thread, hold_in_task])
def test_retried_request_cannot_acquire_a_lease_held_by_another_node(
    cluster: Cluster, host: Host, name: str, hold: Hold
) -> None:
    request = os.urandom(16)
    with once(request):
        hold(host, name, lambda: None)
    with cluster[1].lease(name, seconds=60), once(request), pytest.raises(LeaseHeld):
        hold(host, name, lambda: None)


@pytest.mark.slow
@pytest.mark.parametrize("hold", [hold_in_thread, hold_in_task])
def test_retried_request_reacquires_its_lease_without_repeating_writes(host: Host, name: str, hold: Hold) -> None:
    request = os.urandom(16)
    tokens = []
    for _ in range(2):
        with once(request):
            tokens.append(hold(host, name, lambda: Runs(host).add(1, name)))
            assert Runs(host).add(10, name) == 11
    assert tokens[0] < tokens[1]
    assert Runs(host).get(name) == 11
    assert hold(host, name, lambda: None) > tokens[1]


@pytest.mark.slow
def test_failed_lease_acquisition_can_be_retried_with_the_same_request_id(
    cluster: Cluster, host: Host, name: str
) -> None:
    request = os.urandom(16)
    with cluster[1].lease(name, seconds=60), once(request), pytest.raises(LeaseHeld):
        hold_in_thread(host, name, lambda: Runs(host).add(1, name))
    with once(request):
        hold_in_thread(host, name, lambda: Runs(host).add(1, name))
    assert Runs(host).get(name) == 1


@pytest.mark.slow
def test_retry_is_deduplicated_even_after_waiting_for_a_lease(cluster: Cluster, host: Host, name: str) -> None:
    request = os.urandom(16)
    with once(request), host.lease(name, seconds=60):
        Runs(host).add(1, name)
    with cluster[1].lease(name, seconds=60, at_least=1):
        pass  # The lease is kept from others for a second, so the next attempt has to ask more than once.
    with once(request), host.lease(name, seconds=60, wait=30):
        assert Runs(host).add(1, name) == 1
    assert Runs(host).get(name) == 1


def test_retried_command_is_applied_once_even_if_a_lease_was_lost(host: Host, name: str) -> None:
    request = os.urandom(16)
    with once(request):
        with host.lease(name, seconds=60, strict=False) as lease:
            # The cluster ends the lease. An empty context keeps that command outside the block.
            contextvars.Context().run(host.propose, "lease", ["release", name, lease.token])
            lease._close()
        Runs(host).add(1, name)
    with once(request):
        hold_in_thread(host, name, lambda: None)
        Runs(host).add(1, name)
    assert Runs(host).get(name) == 1


def test_requests_from_version_0_2_are_deduplicated_after_an_upgrade(host: Host, name: str) -> None:
    request = os.urandom(16)
    with once(request):  # Version 0.2 proposed the lease's commands with the ids of the block.
        token, _ = host.propose("lease", ["acquire", name, host.id, host.name, 60_000, 0])
        Runs(host).add(1, name)
        host.propose("lease", ["release", name, token])
        Runs(host).add(10, name)
    with once(request):
        with host.lease(name, seconds=60) as lease:
            assert lease.token > token
            assert Runs(host).add(1, name) == 1
            lease.release()  # The end of the `with` releases it a second time, which takes no id.
        assert Runs(host).add(10, name) == 11
    assert Runs(host).get(name) == 11


def test_retried_invite_returns_a_valid_token(cluster: Cluster, name: str) -> None:
    node = cluster[0]
    request = os.urandom(16)
    for _ in range(2):
        with once(request):
            token = node.members.invite("mx9", addresses=["127.0.0.1"])
            Runs(node).add(1, name)
        assert token.id in [each.token_id for each in node.tokens.list()]
    assert Runs(node).get(name) == 1


def test_request_id_reused_for_another_object_is_rejected(cluster: Cluster, host: Host, name: str) -> None:
    request = os.urandom(16)
    waiting = len(Jobs(host))
    with once(request):
        Runs(cluster[1]).add(1, name)
    with (
        once(request),
        pytest.raises(Rejected, match=r"of 'jobs.put' was already used for 'runs.add'") as caught,
    ):
        Jobs(host).put(name)
    assert caught.value.code == "id-reused"
    assert len(Jobs(host)) == waiting
    with once(request):
        assert Runs(host).add(1, name) == 1


def test_request_id_reused_for_another_method_is_rejected(host: Host, name: str) -> None:
    request = os.urandom(16)
    with once(request):
        number = Jobs(host).put(name)
        host.notifications.publish("info", name)
    with once(request):
        with pytest.raises(Rejected, match=r"of 'jobs.acknowledge' was already used for 'jobs.put'"):
            Jobs(host).acknowledge(number)
        with pytest.raises(Rejected, match=r"of 'notifications.forget' was already used for 'notifications.publish'"):
            host.notifications.forget("pager")
    assert Jobs(host).acknowledge(number)


@pytest.mark.parametrize("second_node", [0, 1])
def test_only_one_of_two_concurrent_calls_with_the_same_id_is_applied(
    cluster: Cluster, name: str, second_node: int
) -> None:
    request = os.urandom(16)
    waiting = len(Jobs(cluster[0]))

    async def both() -> list[object]:
        add = cluster[0].apropose("runs", ["add", {"key": name}], id=request)
        put = cluster[second_node].apropose("jobs", ["put", {"item": name}], id=request)
        return [*await asyncio.gather(add, put, return_exceptions=True)]

    is_refused = [getattr(each, "code", "") == "id-reused" for each in asyncio.run(both())]
    is_applied = [Runs(cluster[0]).get(name) == 1, len(Jobs(cluster[0])) == waiting + 1]
    assert sorted(is_refused) == [False, True]
    assert is_applied == is_refused[::-1]


@pytest.mark.slow
def test_request_id_reuse_is_detected_after_a_restart(cluster: Cluster, name: str) -> None:
    request = os.urandom(16)
    with once(request):
        Runs(cluster[2]).add(1, name)
    cluster.stop(2)
    node = cluster.start(2)
    with once(request), pytest.raises(Rejected, match=r"was already used for 'runs.add'"):
        Jobs(node).put(name)
    with once(request):
        assert Runs(node).add(1, name) == 1


def test_retried_set_of_a_large_value_returns_the_original_revision(host: Host, name: str) -> None:
    request = os.urandom(16)
    value = os.urandom(300_000)
    revisions = []
    for _ in range(2):
        with once(request):
            revisions.append(host.config.set(f"large/{name}", value))
            assert Runs(host).add(1, name) == 1
    assert revisions[0] == revisions[1]


def test_string_request_id_is_equivalent_to_its_hash(host: Host, name: str) -> None:
    for request in (f"<{name}@example.net>", hashlib.sha256(f"<{name}@example.net>".encode()).digest()[:16]):
        with once(request):
            assert Runs(host).add(1, name) == 1
    with pytest.raises(Rejected, match="an empty string"), once(""):
        pass


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_does_not_inherit_request_ids(cluster: Cluster, name: str) -> None:
    runs = Runs(cluster.worker(0))
    with once(name):
        for _ in range(2):
            child = multiprocessing.get_context("fork").Process(target=runs.add, args=(1, name))
            child.start()
            child.join()
        assert runs.add(1, name) == 3


def test_background_task_is_not_deduplicated_after_its_context_exits(host: Host, name: str) -> None:
    async def attempt() -> int:
        with once(name):
            task = asyncio.create_task(Runs(host).aadd(1, name))
        return await task

    assert [asyncio.run(attempt()) for _ in range(2)] == [1, 2]


@pytest.mark.slow
def test_call_keeps_its_request_id_after_its_caller_times_out(cluster: Cluster, name: str, monkeypatch) -> None:
    config = cluster[0].config
    begun, left = threading.Event(), threading.Event()

    def check(*_) -> None:
        begun.set()
        left.wait(60)

    monkeypatch.setattr(config._typed, "applies_to", lambda key: True)
    monkeypatch.setattr(config._typed, "check", check)

    async def attempt() -> None:
        with suppress(TimeoutError), once(name):
            call = asyncio.create_task(config.aset(name, 1))
            assert await asyncio.to_thread(begun.wait, 60)  # A call that has not begun would simply be canceled.
            await asyncio.wait_for(call, 0)
        left.set()

    asyncio.run(attempt())
    first = eventually(lambda: config.entry(name))
    with once(name):
        assert config.set(name, 1) == first.revision


STEPS = {
    "await": lambda runs, key: runs.aadd(1, key),
    "wait_for": lambda runs, key: asyncio.wait_for(runs.aadd(1, key), 30),
    "to_thread": lambda runs, key: asyncio.to_thread(runs.add, 1, key),
    "task": lambda runs, key: asyncio.create_task(runs.aadd(1, key)),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_opened_in_task", [False, True])
def test_sequential_steps_may_run_in_other_tasks_and_threads(host: Host, name: str, is_opened_in_task: bool) -> None:
    steps = [step for pair in itertools.product(STEPS.values(), repeat=2) for step in pair]

    async def work() -> list[int]:
        with once(name) if is_opened_in_task else nullcontext():
            return [await step(Runs(host), name) for step in steps]

    for _ in range(2):
        with nullcontext() if is_opened_in_task else once(name):
            assert asyncio.run(work()) == list(range(1, len(steps) + 1))


def test_gathered_calls_are_applied_once(host: Host, name: str) -> None:
    async def attempt() -> list[int]:
        with once(name):
            return await asyncio.gather(*(Runs(host).aadd(number, f"{name}/{number}") for number in (1, 2, 3)))

    assert [asyncio.run(attempt()) for _ in range(2)] == [[1, 2, 3]] * 2


def test_steps_in_thread_pools_are_applied_once_if_they_get_the_context(host: Host, name: str) -> None:
    for _ in range(2):
        with once(name), ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
            for pool in (one, other, one):
                pool.submit(contextvars.copy_context().run, Runs(host).add, 1, name).result()
    assert Runs(host).get(name) == 3


def add_in_batch(host: Host, key: str) -> object:
    batch = Runs(host).add.batch()
    batch.add(1, key)
    return batch.call()


def add_with_callback(host: Host, key: str) -> object:
    outcomes = SimpleQueue()
    Runs(host).add.submit(lambda *outcome: outcomes.put(outcome), 1, key)
    value, error = outcomes.get(timeout=60)
    if error:
        raise error
    return value


CHANGES: dict[str, Callable[[Host, str], object]] = {
    "handle": lambda host, key: Runs(host).add(1, key),
    "asyncio": lambda host, key: asyncio.run(Runs(host).aadd(1, key)),
    "callback": add_with_callback,
    "batch": add_in_batch,
    "propose": lambda host, key: host.propose("runs", ["add", {"key": key}]),
    "propose with id": lambda host, key: host.propose("runs", ["add", {"key": key}], id=key[:16].encode()),
    "config": lambda host, key: host.config.set(key, {"a": 1}, reason=os.urandom(4).hex()),
    "config from asyncio": lambda host, key: asyncio.run(host.config.aset(key, 1)),
    "large value": lambda host, key: host.config.set(key[:16], key * 5_000),
    "notification": lambda host, key: host.notifications.publish("info", key),
    "list entry": lambda host, key: host.greylist.lists.add("allow", "sender", f"{key}@example.net"),
}


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
def test_retry_gets_the_outcome_of_the_same_change_or_an_error(
    cluster: Cluster, host: Host, name: str, change: str
) -> None:
    with once(name):
        first = CHANGES[change](host, f"{name}-anna")
    for other in (cluster[1], cluster.worker(2)):
        with once(name), pytest.raises(Rejected, match="other arguments") as caught:
            CHANGES[change](other, f"{name}-ben")
        assert caught.value.code == "id-reused"
        with once(name):
            assert CHANGES[change](other, f"{name}-anna") == first
    assert (Runs(host).get(f"{name}-ben"), host.config.get(f"{name}-ben")) == (0, None)


def test_fingerprint_compares_no_bytes_with_strings() -> None:
    program = "from raftcluster.internal.retries.fingerprints import fingerprint; fingerprint({b'key': 1}, 0)"
    subprocess.run([sys.executable, "-bb", "-c", program], check=True)


def set_in_a_batch(quotas: Dict, key: str, quota: object) -> object:
    batch = quotas.set.batch()
    batch.add(key, quota)
    return batch.call()


@pytest.mark.slow
def test_retry_is_recognized_after_the_program_has_changed_a_default() -> None:
    old_quota, old_quotas = quotas_with_default(1)
    new_quota, new_quotas = quotas_with_default(2)
    changes = [lambda quotas, key, quota: quotas.set(key, quota), set_in_a_batch]
    with Cluster(1, old_quotas, mail=False, replay=False) as cluster:
        old, new = old_quotas(cluster[0]), new_quotas(cluster.worker(0))
        for number, (change, size) in enumerate(itertools.product(changes, (1, 2, 3))):
            key = f"user {number}"
            with once(key):
                change(old, key, old_quota(size))
            old.delete(key)
            with once(key):
                change(new, key, new_quota(size))
            assert old.get(key) is None
            with once(key), pytest.raises(Rejected, match="other arguments"):
                change(new, key, new_quota(size + 1))


def test_retry_may_spell_its_call_differently_and_read_its_condition_anew(host: Host, name: str) -> None:
    with once(name):
        first = host.config.set(name, {"a": 1, "b": [2]}, expect_revision=0)
    with once(name):
        retry = host.config.aset(value={"b": [2], "a": 1}, key=name, node=None, expect_revision=first, deadline=20)
        assert asyncio.run(retry) == first


@pytest.mark.slow
def test_retry_succeeds_once_a_limit_has_room(host: Host, name: str) -> None:
    limits, slots = Limits(host), Slots(host)
    limits.take(name, limit=1, seconds=3600)
    slots.put("first")
    with once(f"{name}/limit"), pytest.raises(RateExceeded):
        limits.take(name, limit=1, seconds=3600)
    with once(f"{name}/queue"), pytest.raises(QueueFull):
        slots.put("second", bound=1)
    with once(f"{name}/limit"), pytest.raises(Rejected, match="other arguments"):
        limits.take(f"another {name}", limit=1, seconds=3600)
    limits.reset(name)
    slots.acknowledge(slots.take().id)
    for _ in range(2):
        with once(f"{name}/limit"):
            assert limits.take(name, limit=1, seconds=3600) == 0
        with once(f"{name}/queue"):
            number = slots.put("second", bound=1)
    assert slots.acknowledge(number)


def test_retried_get_returns_the_item_of_the_first_attempt(cluster: Cluster, host: Host, name: str) -> None:
    Slots(host).put(name)
    with once(name):
        first = Slots(host).get(30)
    for other in (cluster[1], cluster.worker(2)):
        with once(name):
            assert Slots(other).get(0) == first
        with once(name):
            assert asyncio.run(Slots(other).aget(0)) == first
    assert Slots(host).acknowledge(first.id)


def test_retry_gets_a_refusal_on_which_the_block_has_acted(host: Host, name: str) -> None:
    for _ in range(2):
        with once(name):
            with pytest.raises(Rejected, match="not set"):
                host.config.delete(name)
            host.config.set(name, 1)
    assert host.config.get(name) == 1


@pytest.mark.slow
@pytest.mark.parametrize("changes", [0, 1])
def test_retried_rollback_returns_the_original_result(host: Host, name: str, changes: int) -> None:
    revision = host.config.set(f"{name}/a", 0)
    for _ in range(changes):
        host.config.set(f"{name}/a", 1)
    results = []
    for _ in range(2):
        with once(name):
            results.append([host.config.rollback(revision, name), host.config.set(f"{name}/b", 2)])
    assert results[0] == results[1]
    assert host.config.get(f"{name}/b") == 2


@pytest.mark.slow
def test_retried_submit_is_applied_once(host: Host, name: str) -> None:
    results = SimpleQueue()
    for _ in range(2):
        with once(name):
            host.submit("runs", ["add", {"key": name}], lambda *outcome: results.put(outcome))
        assert results.get(timeout=60) == (1, None)
