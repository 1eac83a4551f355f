"""The holder's side of a lease: renewal, loss and notification, with simulated clocks."""

import asyncio
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from raftcluster.codec import Value
from raftcluster.errors import OutcomeUnknown, Rejected, StorageFailed, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.host import Completion
from raftcluster.leases.api import Leases
from raftcluster.leases.holder import Lease
from raftcluster.leases.machine import LeaseHeld, LeaseLost, LeaseMachine
from tests.support.builders import make_leases
from tests.support.helpers import eventually, no_more_threads
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of


class Clock:
    """A host's CLOCK_BOOTTIME and the cluster's time, moved together."""

    def __init__(self, host: LocalHost) -> None:
        self.host, self.now = host, 1_000.0

    def __call__(self) -> float:
        return self.now

    def advance(self, seconds: float, rate: float = 1.0) -> None:
        """Cluster time runs `rate` as fast as this clock."""
        self.host.now += round(seconds * rate * 1000)
        self.now += seconds


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([LeaseMachine()])


@pytest.fixture
def leases(host: LocalHost) -> Iterator[Leases]:
    leases = make_leases(host)
    yield leases
    backend_of(leases).close()


def holds(lease: Lease) -> bool:
    """A function, so that mypy does not keep the last result."""
    return lease.held


def lease_with_clock(host: LocalHost, clock: Clock, loss_reasons: list[str], term: float = 10.0) -> Lease:
    return Lease(host, "job", term, 0.0, 0.0, loss_reasons.append, clock)


def test_context_manager_acquires_and_releases_the_lease(leases: Leases) -> None:
    with leases("job", seconds=3600) as lease:
        assert lease.held
        assert lease.token == 1
        assert lease.seconds_left > 1800
        assert [(each.name, each.token, each.released) for each in leases.list()] == [("job", 1, False)]
        with pytest.raises(LeaseHeld, match="already held by this thread"), leases("job"):
            raise AssertionError("two have it")
        with pytest.raises(Rejected, match="already held by this lease"):
            lease.acquire()
    assert not holds(lease)
    assert lease.wait_lost(0)
    assert leases.list() == []
    with pytest.raises(LeaseLost, match="it was released"):
        lease.check()
    with lease:
        assert lease.token == 2


def test_lease_names_are_validated_as_documented(leases: Leases) -> None:
    with leases("0_./@-".ljust(200, "a")) as lease:
        assert lease.held
    for name in ("/locks/job", "lock:job", "a" * 201):
        with pytest.raises(Rejected, match="is no name of a lease"):
            leases(name)


def test_lease_is_released_when_the_with_block_raises(leases: Leases) -> None:
    with pytest.raises(ZeroDivisionError), leases("job"):
        raise ZeroDivisionError
    assert leases.list() == []


def test_released_lease_stays_reserved_for_its_minimum_duration(leases: Leases) -> None:
    with leases("job", at_least=600):
        pass
    assert [each.released for each in leases.list()] == [True]
    assert not leases("job").acquire()


def test_waiter_acquires_the_lease_once_it_is_released(leases: Leases) -> None:
    first, loss_reasons = leases("job"), list[str]()
    assert first.acquire()
    second = leases("job", wait=20.0, on_lost=loss_reasons.append)
    got: list[bool] = []
    thread = threading.Thread(target=lambda: got.append(second.acquire()))
    thread.start()
    first.release()
    thread.join(60)
    assert got == [True]
    assert second.token == 2
    backend_of(leases).close()
    assert loss_reasons == ["the node was closed"]
    assert not second.held
    assert [each.released for each in leases.list()] == [False], "its job may be at work yet"


def test_lease_is_renewed_after_a_third_of_its_ttl(host: LocalHost) -> None:
    clock, loss_reasons = Clock(host), list[str]()
    lease = lease_with_clock(host, clock, loss_reasons)
    assert lease.acquire()
    for _ in range(20):
        clock.advance(4.0)
        lease._signal()
        eventually(lambda: lease.seconds_left == pytest.approx(9.0), what="it is renewed")
    assert lease.held
    assert lease.token == 1
    assert loss_reasons == []
    assert lease.release()


def test_holder_is_notified_of_lease_loss_before_another_node_can_acquire_it(host: LocalHost) -> None:
    """Even if cluster time runs at its fastest, the holder gives the lease up before it expires in the cluster."""
    clock, loss_reasons = Clock(host), list[str]()
    lease = lease_with_clock(host, clock, loss_reasons)
    assert lease.acquire()
    host.failure = Unavailable("no quorum")
    clock.advance(10.0 * limits.LEASE_BELIEF - 0.001, rate=1 + limits.CLOCK_SLEW)
    assert holds(lease)
    clock.advance(0.001, rate=1 + limits.CLOCK_SLEW)
    assert not holds(lease), "it knows without having been told"
    lease._signal()
    eventually(lambda: loss_reasons == ["it could not be renewed in time"], what="the holder is told")
    host.failure = None
    assert not Lease(host, "job", 10.0, 0.0, 0.0, None).acquire(), (
        "the cluster still keeps it for the one that was told"
    )
    clock.advance(0.5, rate=1 + limits.CLOCK_SLEW)
    assert not Lease(host, "job", 10.0, 0.0, 0.0, None).acquire(), "for half a tenth of the term at least"
    clock.advance(0.5)
    other = Lease(host, "job", 10.0, 0.0, 0.0, None)
    assert other.acquire()
    assert other.token == 2
    other.release()


def test_lease_ttl_is_measured_from_the_start_of_the_request(host: LocalHost) -> None:
    clock, loss_reasons = Clock(host), list[str]()
    propose = host.propose

    def slow(*arguments: object, **options: object) -> object:
        clock.advance(4.0)
        answer = propose(*arguments, **options)  # type: ignore[arg-type]
        clock.advance(3.0)
        host.propose = propose  # type: ignore[method-assign]
        host.failure = Unavailable("no quorum")  # or it would be renewed at once
        return answer

    host.propose = slow  # type: ignore[method-assign]
    lease = lease_with_clock(host, clock, loss_reasons)
    assert lease.acquire()
    assert lease.seconds_left == pytest.approx(2.0)
    lease._close()
    assert loss_reasons == ["the node was closed"]


def test_acquire_fails_if_the_lease_expires_before_the_response_arrives(host: LocalHost) -> None:
    clock = Clock(host)
    propose = host.propose

    def slow(*arguments: object, **options: object) -> object:
        answer = propose(*arguments, **options)  # type: ignore[arg-type]
        clock.advance(9.0)
        return answer

    host.propose = slow  # type: ignore[method-assign]
    lease = lease_with_clock(host, clock, [])
    assert not lease.acquire()
    assert not lease.held
    assert make_leases(host).list() == [], "the next one need not wait for the term"


def test_holder_is_notified_when_its_lease_is_taken_over(host: LocalHost) -> None:
    """Cluster time leaps, as after the restart of a majority; the holder's own clock does not show it."""
    leases, loss_reasons = make_leases(host), list[str]()
    lease = leases("job", on_lost=loss_reasons.append, seconds=100)
    assert lease.acquire()
    host.now += 200_000
    assert leases("job").acquire()
    eventually(lambda: loss_reasons == ["the cluster has ended it"], what="the holder is told")
    assert not lease.held
    assert not lease.release()
    backend_of(leases).close()


def test_holder_is_notified_of_lease_loss_after_the_node_stops(
    host: LocalHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a stopped node `submit` itself raises."""
    clock, loss_reasons = Clock(host), list[str]()
    lease = lease_with_clock(host, clock, loss_reasons)
    assert lease.acquire()
    asked = threading.Event()

    def stopped(*arguments: object, **options: object) -> None:
        asked.set()
        raise StorageFailed("the disk has failed")

    monkeypatch.setattr(host, "submit", stopped)
    clock.advance(4.0)
    lease._signal()
    assert asked.wait(60)
    assert holds(lease)
    clock.advance(5.0)
    lease._signal()
    eventually(lambda: loss_reasons == ["it could not be renewed in time"], what="the holder is told")
    assert lease.wait_lost(0)


def test_lease_is_released_if_the_renewal_thread_cannot_start(leases: Leases) -> None:
    """A lease without a thread would be neither renewed nor lost."""
    lease = leases("job")
    with no_more_threads(), pytest.raises(Unavailable, match="new thread"):
        lease.acquire()
    assert not lease.held
    assert lease.wait_lost(0)
    assert leases.list() == []
    assert lease.acquire()
    assert lease.release()


def test_failing_on_lost_callback_does_not_block_other_callbacks(leases: Leases) -> None:
    """A callback that raises, like `loop.call_soon_threadsafe` of a closed loop."""
    loss_reasons = list[str]()

    def lost(why: str) -> None:
        loss_reasons.append(why)
        raise RuntimeError("Event loop is closed")

    held = [leases(name, on_lost=lost) for name in ("one", "two")]
    assert all(lease.acquire() for lease in held)
    backend_of(leases).close()
    assert loss_reasons == ["the node was closed"] * 2
    assert not any(lease.held for lease in held)


def test_lease_request_fails_with_invalid_arguments_or_without_a_quorum(leases: Leases, host: LocalHost) -> None:
    for arguments in ({"seconds": 0.5}, {"seconds": 1e9}, {"at_least": -1.0}, {"seconds": 1e300}):
        with pytest.raises(Rejected):
            leases("job", **arguments)  # type: ignore[arg-type]
    with pytest.raises(Rejected, match="no name of a lease"):
        leases("a job")
    host.failure = Unavailable("no quorum")
    with pytest.raises(Unavailable):
        leases("job").acquire()


@pytest.mark.parametrize("seconds", [float("nan"), float("inf"), -1.0, 1e300])
def test_out_of_range_durations_are_rejected(leases: Leases, seconds: float) -> None:
    with pytest.raises(Rejected, match="a lease lasts"):
        leases("job", seconds=seconds)
    with pytest.raises(Rejected, match="a lease is kept"):
        leases("job", at_least=seconds)


# --- a block whose lease is lost, and a lease that is taken twice


def lose(host: LocalHost, leases: Leases, lease: Lease) -> None:
    """Let the term pass in the cluster, and have another holder take the lease and release it."""
    host.now += 200_000
    with leases(lease.name):
        assert lease.wait_lost(60)


def test_block_raises_on_exit_if_the_lease_was_lost(host: LocalHost, leases: Leases) -> None:
    lease = leases("job")
    with pytest.raises(LeaseLost, match="job was lost before the end of its block: the cluster has ended it"), lease:
        lose(host, leases, lease)

    async def work() -> None:
        async with lease:
            lose(host, leases, lease)

    with pytest.raises(LeaseLost, match="the cluster has ended it"):
        asyncio.run(work())


def test_strict_lease_raises_if_it_expires_during_a_process_pause(host: LocalHost) -> None:
    """This happens after the process has been paused."""
    clock = Clock(host)
    with pytest.raises(LeaseLost), Lease(host, "job", 10.0, 0.0, 0.0, None, clock):
        clock.advance(9.5)


def test_strict_mode_does_not_mask_an_exception_with_lease_lost(host: LocalHost, leases: Leases) -> None:
    def work() -> None:
        with leases("job") as lease:
            lose(host, leases, lease)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        work()


def test_strict_lease_does_not_raise_on_release(host: LocalHost, leases: Leases) -> None:
    with leases("job") as lease:
        assert lease.release()
    with leases("job") as lease:
        host.failure = Unavailable("no quorum for the release")
    assert not lease.held


def test_non_strict_mode_logs_a_warning_when_the_lease_is_lost(
    host: LocalHost, leases: Leases, caplog: pytest.LogCaptureFixture
) -> None:
    with leases("job", strict=False) as lease:
        lose(host, leases, lease)
    assert caplog.messages == ["the lease job is lost: the cluster has ended it"]


def test_lease_is_not_reentrant(leases: Leases) -> None:
    with ThreadPoolExecutor() as pool, leases("job"):
        with pytest.raises(LeaseHeld, match="already held by this thread") as caught, leases("job", wait=0.01):
            raise AssertionError("two have it")
        assert "not reentrant" in caught.value.remedy
        assert not leases("job").acquire()
        with pytest.raises(LeaseHeld, match="held by another"):
            pool.submit(leases("job").__enter__).result()
    with ThreadPoolExecutor() as pool:
        assert pool.submit(leases("job").acquire).result()
        with pytest.raises(LeaseHeld, match="held by another"), leases("job"):
            raise AssertionError("two have it")


def test_lease_cannot_be_reacquired_within_its_minimum_duration(leases: Leases) -> None:
    with leases("job", at_least=600):
        pass
    with pytest.raises(LeaseHeld, match="its at_least has not passed"), leases("job"):
        raise AssertionError("the job runs twice")


def test_lease_held_error_says_whether_the_current_task_is_the_holder(leases: Leases) -> None:
    async def work() -> None:
        async with leases("job"):
            with pytest.raises(LeaseHeld, match="already held by this task"):
                await leases("job").__aenter__()
            with pytest.raises(LeaseHeld, match="held by another"):
                await asyncio.create_task(leases("job").__aenter__())

    asyncio.run(work())


def test_acquiring_a_lease_twice_warns_and_blocks_until_it_is_released(
    leases: Leases, caplog: pytest.LogCaptureFixture
) -> None:
    first = leases("job")
    assert first.acquire()

    def release_after_the_warning() -> None:
        eventually(lambda: "is waiting for the lease job, which it already holds" in caplog.text)
        first.release()

    with ThreadPoolExecutor() as pool:
        pool.submit(release_after_the_warning)
        with leases("job", wait=60) as second:
            assert second.token == 2


# --- from asyncio


def test_async_context_manager_acquires_and_releases_the_lease(leases: Leases) -> None:
    async def work() -> None:
        async with leases("job") as lease:
            assert lease.held
            assert lease.token == 1
            assert [each.name for each in await leases.alist()] == ["job"]
            with pytest.raises(LeaseHeld):
                async with leases("job"):
                    raise AssertionError("two have it")
            assert not await leases("job").aacquire()
        assert not holds(lease)
        with pytest.raises(ZeroDivisionError):
            async with lease:
                raise ZeroDivisionError
        assert await leases.alist() == []
        assert await lease.aacquire()
        assert await lease.arelease()
        assert not await lease.arelease()

    asyncio.run(work())


def test_on_lost_callback_can_cancel_an_async_task(leases: Leases, host: LocalHost) -> None:
    async def work() -> str:
        loop, why = asyncio.get_running_loop(), list[str]()

        def lost(reason: str) -> None:
            why.append(reason)
            loop.call_soon_threadsafe(task.cancel)

        async def job() -> None:
            async with leases("job", on_lost=lost):
                await asyncio.to_thread(backend_of(leases).close)
                await asyncio.Event().wait()

        task = asyncio.ensure_future(job())
        with pytest.raises(asyncio.CancelledError):
            await task
        return why[0]

    assert asyncio.run(work()) == "the node was closed"


def test_cancelled_acquire_does_not_leak_the_lease(leases: Leases) -> None:
    """Cancelled while waiting, and while the answer is on its way."""

    async def work() -> None:
        with leases("job") as holder:
            waiting = asyncio.ensure_future(leases("job", wait=60.0).aacquire())
            done, _ = await asyncio.wait({waiting}, timeout=0.2)
            assert not done
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            assert holder.held
        assert leases.list() == []

    asyncio.run(work())


def test_a_lease_acquired_during_cancellation_is_released(
    host: LocalHost, leases: Leases, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = host.submit

    async def work() -> None:
        def answer_late(machine: str, command: Value, callback: Completion, **options: Any) -> None:
            getting.cancel()
            submit(machine, command, partial(asyncio.get_running_loop().call_later, 0.01, callback), **options)

        monkeypatch.setattr(host, "submit", answer_late)
        lease = leases("job")
        getting = asyncio.ensure_future(lease.aacquire())
        with pytest.raises(asyncio.CancelledError):
            await getting
        assert host.proposals == 2
        assert not lease.held
        assert leases.list() == []
        assert lease.acquire(), "it can be acquired anew"
        assert lease.release()

    asyncio.run(work())


@pytest.mark.parametrize("from_asyncio", [False, True])
def test_retrying_acquire_after_a_lost_reply_returns_the_same_lease(
    host: LocalHost, monkeypatch: pytest.MonkeyPatch, from_asyncio: bool
) -> None:
    clock = Clock(host)
    propose = host.propose
    errors = [OutcomeUnknown("no result came in time"), Unavailable("no leader took the request in time")]

    def lose_answers(machine: str, command: Value, **options: Any) -> Value:
        answer = propose(machine, command, **options)
        if errors:
            clock.advance(1.0)
            raise errors.pop(0)
        return answer

    monkeypatch.setattr(host, "propose", lose_answers)
    lease = lease_with_clock(host, clock, [])
    assert asyncio.run(lease.aacquire(wait=60)) if from_asyncio else lease.acquire(wait=60)
    assert lease.token == 1
    assert lease.seconds_left == pytest.approx(7.0)
    assert lease.release()


def test_acquire_without_a_quorum_raises_the_underlying_error_after_the_timeout(
    host: LocalHost, leases: Leases
) -> None:
    for failure in (Unavailable("no quorum"), OutcomeUnknown("no result came in time")):
        host.failure = failure
        began = time.monotonic()
        with pytest.raises(type(failure)):
            leases("job").acquire(wait=0.15)
        assert time.monotonic() - began >= 0.15


def test_async_release_does_not_deadlock_with_an_on_lost_callback(host: LocalHost, leases: Leases) -> None:
    async def work() -> None:
        loop = asyncio.get_running_loop()
        is_notified = asyncio.Event()
        may_return = threading.Event()

        def on_lost(why: str) -> None:
            loop.call_soon_threadsafe(is_notified.set)
            answers.append(may_return.wait(20))

        async with leases("job", on_lost=on_lost, strict=False):
            host.now += 200_000
            assert leases("job").acquire()
            await is_notified.wait()
            loop.call_soon(may_return.set)

    answers: list[bool] = []
    asyncio.run(work())
    assert answers == [True]
