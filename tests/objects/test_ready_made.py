"""`Dict`, `Set`, `Counter`, `Queue` and `RateLimit`, on one host in memory."""

import asyncio
import math
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import Rejected
from raftcluster.codec import pack
from raftcluster.internal import limits
from raftcluster.objects import Counter, Delivery, Dict, Queue, QueueFull, RateExceeded, RateLimit, Set, command, read
from tests.objects.hosts import handle


@dataclass
class User:
    name: str


class Users(Dict[tuple[str, int], User], name="users"):
    @command
    def rename(self, key: tuple[str, int], name: str) -> None:
        self[key] = User(name + self[key].name)


class Plain(Dict, name="plain"): ...


class Blocked(Set[str], name="blocked"): ...


class Visits(Counter, name="visits"): ...


class Jobs(Queue[str], name="jobs"):
    @command
    def claim(self, wait: float | None = None) -> str | None:
        delivery = self.get(wait)
        return delivery.item if delivery else None

    @read
    def peek(self, wait: float | None = None) -> str | None:
        delivery = self.get(wait)
        return delivery.item if delivery else None


class Recipients(RateLimit, name="recipients"): ...


def test_replicated_dict_supports_basic_operations():
    (users, host), anna, ben = handle(Users), ("a", 1), ("b", 1)
    users[anna] = User("anna")
    assert users.setdefault(anna, User("other")) == User("anna")
    assert not users.compare_and_set(ben, User("anna"), User("ben"))
    assert users.compare_and_set(ben, None, User("ben"), ttl=5)
    users.rename(anna, "jo")
    assert list(users.items()) == [(anna, User("joanna")), (ben, User("ben"))]
    assert (list(users.keys(("b",))), list(users.values(stop=ben)), len(users)) == ([ben], [User("joanna")], 2)
    host.advance(5)
    assert (ben in users, users.get(ben), users.pop(ben), users.pop(anna)) == (False, None, None, User("joanna"))
    with pytest.raises(KeyError):
        del users[anna]
    with pytest.raises(Rejected, match="value: str where User"):
        users[anna] = "anna"


def test_untyped_dict_can_be_filled_and_cleared():
    plain, _ = handle(Plain)
    plain["a", 1] = {"b": [1]}
    assert plain["a", 1] == {"b": [1]}
    plain.update(dict.fromkeys(range(2100)))
    assert len(plain) == 2101
    plain.clear()
    assert not plain


def test_set_adds_discards_and_expires_items():
    blocked, host = handle(Blocked)
    assert [blocked.add("b"), blocked.add("a", ttl=1), blocked.add("b")] == [True, True, False]
    assert list(blocked) == ["a", "b"]
    host.advance(1)
    assert ("a" in blocked, blocked.discard("a"), blocked.discard("b"), len(blocked)) == (False, False, True, 0)


def test_counter_supports_add_and_reset():
    visits, _ = handle(Visits)
    assert [visits.get(), visits.add(), visits.add(-3), visits.add(key="/")] == [0, 1, -2, 1]
    assert (visits.reset(), visits.get(), visits.get("/")) == (-2, 0, 1)
    with pytest.raises(Rejected, match="64 bits"):
        visits.add(2**64 - 1, "/")


def test_queue_delivers_by_priority_and_enforces_its_size_limit():
    jobs, _ = handle(Jobs)
    for item, priority in [("late", 1), ("first", 0), ("second", 0), ("urgent", -1)]:
        jobs.put(item, priority, bound=4)
    assert [jobs.take().item for _ in range(4)] == ["urgent", "first", "second", "late"]
    with pytest.raises(QueueFull):
        jobs.put("more", bound=4)
    assert (jobs.take(), jobs.get(wait=0), asyncio.run(jobs.aget(wait=0)), len(jobs)) == (None, None, None, 4)


def test_unacknowledged_item_is_redelivered():
    jobs, host = handle(Jobs)
    jobs.put("scan")
    assert jobs.get(lifetime=10) == Delivery("scan", 1, 1)
    host.advance(9)
    assert jobs.postpone(1, 1, 10)
    host.advance(9.999)
    assert not jobs.is_ready()
    host.advance(0.001)
    assert asyncio.run(jobs.aget()) == Delivery("scan", 1, 2)
    assert not jobs.postpone(1, 1, 0)
    assert [jobs.acknowledge(1), jobs.acknowledge(1)] == [True, False]
    host.advance(60)
    assert (jobs.take(), len(host.stored("jobs", "rows"))) == (None, 1)


@pytest.mark.timeout(20)
@pytest.mark.parametrize("wait", [None, math.inf, math.nan])
@pytest.mark.parametrize("method", ["claim", "peek"])
def test_blocking_on_a_queue_inside_a_replicated_method_is_rejected(method, wait):
    jobs, _ = handle(Jobs)
    with pytest.raises(Rejected, match="cannot wait for an item of jobs") as caught:
        getattr(jobs, method)(wait)
    assert "self.take()" in caught.value.remedy


@pytest.mark.timeout(20)
def test_queue_get_inside_a_command_returns_without_waiting():
    jobs, _ = handle(Jobs)
    jobs.put("scan")
    assert jobs.claim() == "scan"
    assert jobs.claim(wait=0) is None
    assert jobs.claim(wait=3600) is None
    assert jobs.peek(wait=3600) is None


def test_queue_rejects_an_oversized_item():
    jobs, host = handle(Jobs)
    with pytest.raises(Rejected, match="15000 bytes"):
        jobs.put("x" * 15_000)
    jobs.put("x" * 14_997)
    assert len(pack(host.propose("jobs", ["take", {}]))) < limits.RESULT_BYTES - 100


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, 40_000), st.integers(0, 6)), max_size=30))
def test_rate_limiter_rejects_requests_only_when_they_exceed_the_limit(steps):
    (recipients, host), taken = handle(Recipients), []

    def within(milliseconds):
        return sum(count for time, count in taken if time > host.now - milliseconds)

    for pause, count in steps:
        host.now += pause
        try:
            left = recipients.take("anna", count, limit=10, seconds=60)
        except RateExceeded:
            assert within(61_000) + count > 10
        else:
            taken.append((host.now, count))
            assert within(60_000) <= 10 - left == recipients.used("anna") <= 10
    host.advance(61)
    host.sweep()
    assert host.stored("recipients", "rows") == []


def test_rate_limiter_rejects_a_negative_count():
    recipients, _ = handle(Recipients)
    recipients.take("anna", limit=1, seconds=60)
    with pytest.raises(Rejected, match="a count of -1"):
        recipients.take("anna", -1, limit=1, seconds=60)
    recipients.reset("anna")
    assert recipients.take("anna", limit=1, seconds=60) == 0
