"""The queue's delays, limits of attempts and dead letters, on one host in memory."""

import asyncio
import math
from contextlib import suppress

import pytest

from raftcluster import Rejected
from raftcluster.objects import DeadLetter, Delivery, Queue, QueueFull, Table, command
from raftcluster.objects.rows import ObjectRows
from tests.objects.hosts import handle


class Jobs(Queue[str], name="jobs"):
    @command
    def retry_all(self) -> int:
        return sum(self.retry(letter.id) for letter in self.dead_letters())


def add_dead_letter(jobs, item="scan", reason="broken"):
    number = jobs.schedule(item, max_attempts=1, priority=-1)
    jobs.take()
    jobs.fail(number, 1, reason)
    return number


def counts(jobs):
    return {"len": len(jobs), "ready": jobs.count_ready(), "dead": jobs.count_dead()}


def test_delayed_item_keeps_its_priority_when_it_becomes_ready():
    jobs, host = handle(Jobs)
    jobs.schedule("urgent", delay=10, priority=-1)
    host.advance(9.999)
    assert jobs.take() is None
    assert counts(jobs) == {"len": 1, "ready": 0, "dead": 0}
    jobs.schedule("usual")
    host.advance(0.001)
    assert jobs.count_ready() == 2
    assert jobs.take() == Delivery("urgent", 1, 1)


def test_failed_item_does_not_block_the_queue_during_its_retry_delay():
    jobs, host = handle(Jobs)
    jobs.put("bad")
    jobs.put("good")
    jobs.take()
    assert jobs.fail(1, 1, delay=5)
    assert jobs.take().item == "good"
    assert jobs.take() is None
    host.advance(5)
    assert jobs.take() == Delivery("bad", 1, 2)


def test_item_is_dead_lettered_when_its_last_attempt_fails():
    jobs, host = handle(Jobs)
    jobs.schedule("scan", max_attempts=2)
    jobs.take()
    jobs.fail(1, 1, "first", delay=0)
    jobs.take()
    assert counts(jobs) == {"len": 1, "ready": 0, "dead": 0}
    jobs.fail(1, 2, "second", delay=60)
    assert list(jobs.dead_letters()) == [DeadLetter("scan", 1, 2, "second", jobs.now)]
    host.advance(3600)
    assert jobs.take() is None
    assert counts(jobs) == {"len": 0, "ready": 0, "dead": 1}
    assert asyncio.run(jobs.alen()) == 0


def test_item_is_dead_lettered_when_its_last_attempt_times_out():
    jobs, host = handle(Jobs)
    jobs.schedule("scan", max_attempts=2)
    jobs.take()
    jobs.fail(1, 1, "an earlier reason", delay=0)
    jobs.take(lifetime=10)
    assert jobs.postpone(1, 2, 20)
    host.advance(19.999)
    assert list(jobs.dead_letters()) == []
    assert not jobs.retry(1)
    assert not jobs.discard(1)
    host.advance(0.001)
    assert not jobs.is_ready()
    assert list(jobs.dead_letters()) == [DeadLetter("scan", 1, 2, "not acknowledged in time", jobs.now)]


def test_dead_lettered_job_can_be_acknowledged_but_not_postponed():
    jobs, host = handle(Jobs)
    jobs.schedule("scan", max_attempts=1)
    jobs.take(lifetime=1)
    host.advance(1)
    assert not jobs.postpone(1, 1, 60)
    assert not jobs.fail(1, 1, "late")
    assert jobs.acknowledge(1)
    assert jobs.count_dead() == 0


def test_stale_or_duplicate_failure_reports_are_ignored():
    jobs, _ = handle(Jobs)
    jobs.put("scan")
    assert not jobs.fail(1, 0)
    jobs.take(lifetime=0)
    jobs.take()
    assert not jobs.fail(1, 1)
    assert jobs.fail(1, 2, delay=60)
    assert not jobs.fail(1, 2)
    assert not jobs.postpone(1, 2, 0)
    assert not jobs.fail(7, 1)
    assert not jobs.is_ready()


def test_requeued_dead_letter_gets_the_full_number_of_attempts():
    jobs, _ = handle(Jobs)
    jobs.schedule("scan", max_attempts=2)
    assert [jobs.take(lifetime=0) for _ in range(3)] == [Delivery("scan", 1, 1), Delivery("scan", 1, 2), None]
    assert jobs.retry(1)
    assert not jobs.retry(1)
    assert not jobs.postpone(1, 2, 60)
    assert [jobs.take(lifetime=0) for _ in range(3)] == [Delivery("scan", 1, 3), Delivery("scan", 1, 4), None]


def test_discarding_a_dead_letter_deletes_its_rows():
    jobs, host = handle(Jobs)
    number = add_dead_letter(jobs)
    assert jobs.discard(number)
    assert not jobs.discard(number)
    assert len(host.stored("jobs", "rows")) == 1


def test_dead_letters_are_paginated_with_truncated_reasons():
    jobs, _ = handle(Jobs)
    numbers = [add_dead_letter(jobs, reason="x" * 5_000) for _ in range(60)]

    async def listed():
        return [letter async for letter in jobs.adead_letters()]

    letters = list(jobs.dead_letters())
    assert [letter.id for letter in letters] == numbers
    assert letters[0].reason == "x" * 1_000
    assert asyncio.run(listed()) == letters
    assert jobs.retry_all() == 60


def test_dead_letter_iteration_ends_even_if_retried_items_fail_again():
    jobs, host = handle(Jobs)
    add_dead_letter(jobs)
    letters = jobs.dead_letters()
    first = next(letters)
    host.advance(1)
    jobs.retry(first.id)
    jobs.take(lifetime=0)
    assert list(letters) == []
    assert jobs.count_dead() == 1


@pytest.mark.parametrize("add", ["put", "schedule"])
def test_size_limit_counts_delayed_items_but_not_dead_letters(add):
    jobs, _ = handle(Jobs)
    with pytest.raises(QueueFull, match="jobs has 0 items"):
        getattr(jobs, add)("scan", bound=0)
    add_dead_letter(jobs)
    jobs.schedule("later", delay=60)
    getattr(jobs, add)("scan", bound=2)
    with pytest.raises(QueueFull, match="jobs has 2 items"):
        getattr(jobs, add)("scan", bound=2)


@pytest.mark.parametrize("clear", [Jobs.clear, lambda jobs: asyncio.run(jobs.aclear())], ids=["clear", "aclear"])
def test_clear_empties_the_queue_without_resetting_ids(clear):
    jobs, host = handle(Jobs)
    add_dead_letter(jobs)
    jobs.schedule("later", delay=60, max_attempts=3)
    for _ in range(210):
        jobs.put("scan")
    taken = jobs.take()
    clear(jobs)
    assert len(host.stored("jobs", "rows")) == 1
    assert jobs.put("next") == 213
    assert not jobs.acknowledge(taken.id)


def test_clear_keeps_items_added_concurrently(monkeypatch):
    jobs, host = handle(Jobs)
    for _ in range(200):
        jobs.put("old")
    propose = host.propose

    def propose_and_put(*arguments, **named):
        result = propose(*arguments, **named)
        propose("jobs", ["put", {"item": "new"}])
        return result

    monkeypatch.setattr(host, "propose", propose_and_put)
    jobs.clear()
    assert len(jobs) == 2


@pytest.mark.parametrize("delay", [-1, math.inf, math.nan])
def test_negative_or_non_finite_delay_is_rejected(delay):
    jobs, _ = handle(Jobs)
    with pytest.raises(Rejected, match=r"delay=.* is invalid"):
        jobs.schedule("scan", delay=delay)
    with pytest.raises(Rejected, match=r"delay=.* is invalid"):
        jobs.fail(1, 1, delay=delay)


def test_zero_max_attempts_is_rejected():
    jobs, _ = handle(Jobs)
    with pytest.raises(Rejected, match="max_attempts=0 is invalid"):
        jobs.schedule("scan", max_attempts=0)


def test_returning_an_item_to_the_queue_does_not_use_up_an_attempt():
    jobs, _ = handle(Jobs)
    jobs.schedule("scan", max_attempts=1)
    assert not jobs.give_back(1, 0)
    for attempt in (1, 2, 3):
        assert jobs.take() == Delivery("scan", 1, attempt)
        assert jobs.give_back(1, attempt)
        assert not jobs.give_back(1, attempt)
        assert not jobs.postpone(1, attempt, 60)
    jobs.take()
    assert not jobs.give_back(1, 3)
    jobs.fail(1, 4)
    assert not jobs.give_back(1, 4)
    assert counts(jobs) == {"len": 0, "ready": 0, "dead": 1}


METHOD_NAMES = (
    *("schedule", "fail", "retry", "discard", "clear", "aclear", "dead_letters", "adead_letters"),
    *("count_ready", "count_dead", "alen", "give_back"),
)


def own_command():
    def own(self) -> str:
        return "own"

    return command(own)


OWN_MEMBERS = {
    "command": (own_command, lambda member: member() == "own"),
    "plain method": (lambda: lambda self: "own", lambda member: member() == "own"),
    "table": (lambda: Table(int), lambda member: member.get("key", "own") == "own"),
}
"""For each kind of member, a function that makes one, and a function that recognises it at a handle."""


@pytest.mark.parametrize("is_in_mixin", [False, True], ids=["in the class", "in a mixin"])
@pytest.mark.parametrize("kind", OWN_MEMBERS)
def test_subclass_can_reuse_the_name_of_a_queue_method(kind, is_in_mixin):
    make, is_own = OWN_MEMBERS[kind]
    members = {name: make() for name in METHOD_NAMES}
    mixin = type("Mixin", (), members if is_in_mixin else {})
    jobs, _ = handle(type("Own", (mixin, Queue), {} if is_in_mixin else members, name="own"))
    assert [name for name in METHOD_NAMES if not is_own(getattr(jobs, name))] == []
    assert jobs.put("scan", bound=1) == 1
    assert jobs.get(wait=0) == Delivery("scan", 1, 1)
    assert jobs.postpone(1, 1, 0)
    assert len(jobs) == 1
    assert jobs.acknowledge(1)


def test_item_can_be_looked_up_by_id_until_removed():
    jobs, _ = handle(Jobs)
    dead = add_dead_letter(jobs, "broken")
    number = jobs.put("scan")
    assert jobs.find(dead) == "broken"
    assert jobs.find(number) == "scan"
    assert jobs.take() == Delivery("scan", number, 1)
    assert jobs.find(number) == "scan"
    jobs.acknowledge(number)
    assert jobs.find(number) is None


def with_last_attempts(running, dead):
    jobs, _ = handle(Jobs)
    for _ in range(dead):
        add_dead_letter(jobs)
    for _ in range(running):
        jobs.schedule("scan", max_attempts=1)
        jobs.take()
    return jobs


@pytest.mark.parametrize("running", range(4))
@pytest.mark.parametrize("dead", range(4))
def test_items_on_their_last_attempt_count_toward_the_size_limit(running, dead):
    jobs = with_last_attempts(running, dead)
    assert counts(jobs) == {"len": running, "ready": 0, "dead": dead}
    for bound in range(running + 1):
        with pytest.raises(QueueFull, match=f"has {running} items"):
            jobs.put("more", bound=bound)
    assert jobs.put("more", bound=running + 1) == running + dead + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("running", "dead", "bound"), [(100, 100, 1000), (100, 0, 100), (100, 2, 101), (2, 100, 2), (2, 100, 3)]
)
def test_put_with_a_size_limit_does_not_scan_the_whole_queue(running, dead, bound, monkeypatch):
    jobs = with_last_attempts(running, dead)
    read = []
    page = ObjectRows.page

    def counting_page(*arguments):
        rows, position = page(*arguments)
        read.extend(rows)
        return rows, position

    monkeypatch.setattr(ObjectRows, "page", counting_page)
    with suppress(QueueFull):
        jobs.put("more", bound=bound)
    assert len(read) < 20
