"""From asyncio, each method of a handle or table is called by its name with an `a` in front."""

import asyncio
import inspect

import pytest

from raftcluster.errors import OutcomeUnknown, Rejected
from raftcluster.objects import BoundTable, Counter, Delivery, Dict, Queue, RateLimit, Replicated, Set, command, read
from tests.objects.hosts import handle


class Users(Dict[str, int], name="users"):
    @read
    def total(self) -> int:
        return sum(self.values())

    @command
    def misspell(self) -> None:
        self.atotal()

    @property
    def mistaken(self):
        return self.missing

    def report(self):
        return f"{self.total()} in all"


class Blocked(Set[str], name="blocked"): ...


class Visits(Counter, name="visits"): ...


class Jobs(Queue[str], name="jobs"): ...


class Recipients(RateLimit, name="recipients"): ...


@pytest.mark.parametrize("kind", [Blocked, Visits, Jobs, Recipients, Users])
def test_every_built_in_collection_method_has_an_async_variant(kind):
    made, _ = handle(kind)
    names = {name for name in dir(kind.__base__) if not name.startswith("_")} - {*dir(Replicated), "table"}
    plain = names - {f"a{name}" for name in names} - {"alen", "acontains"}
    assert plain
    assert all(callable(getattr(made, f"a{name}")) for name in plain)


def test_async_table_reads_have_the_same_parameters_as_sync_reads():
    for name in ("get", "expires", "items", "keys", "values", "watch"):
        one, other = (inspect.signature(getattr(BoundTable, each)).parameters for each in (name, f"a{name}"))
        assert one == other


def test_async_dict_methods_read_write_and_iterate():
    users, host = handle(Users)

    async def work():
        await users.aset("anna", 1, ttl=5)
        await users.aupdate({"ben": 2, "carla": 3})
        assert [await users.aget("anna"), await users.aget("dora", 0), await users.atotal()] == [1, 0, 6]
        assert [await users.acontains("ben"), await users.acontains("dora"), await users.alen()] == [True, False, 3]
        assert [each async for each in users.aitems(stop="c")] == [("anna", 1), ("ben", 2)]
        assert [each async for each in users.akeys("b")] == ["ben"]
        assert [each async for each in users.avalues(start="b")] == [2, 3]
        assert [each async for each in users] == ["anna", "ben", "carla"]
        assert await users.table.aexpires("anna") == host.now / 1000 + 5
        await users.aupdate({str(number): number for number in range(1500)})
        assert len([each async for each in users]) == 1503
        await users.aclear()

    asyncio.run(work())
    assert len(users) == 0


def test_counter_and_queue_can_be_used_from_asyncio():
    visits, _ = handle(Visits)
    jobs, _ = handle(Jobs)

    async def work():
        assert [await visits.aadd(2), await visits.aget(), await visits.aget("other")] == [2, 2, 0]
        assert [await jobs.aput("scan"), await jobs.alen()] == [1, 1]
        assert await jobs.aget() == Delivery("scan", 1, 1)
        assert await jobs.aacknowledge(1)

    asyncio.run(work())


def test_error_for_a_missing_async_method_suggests_a_fix():
    users, _ = handle(Users)
    jobs, _ = handle(Jobs)
    for method in (users.get, users.table.get, jobs.get):
        with pytest.raises(AttributeError, match="use aget"):
            method.acall("anna")
    with pytest.raises(AttributeError, match="write an `async def areport`"):
        users.areport()
    with pytest.raises(AttributeError, match=r"'Users' object has no attribute 'anything'$"):
        users.anything()
    with pytest.raises(AttributeError, match="no attribute 'missing'"):
        users.mistaken()


def test_async_variants_are_unavailable_inside_a_command():
    users, _ = handle(Users)
    with pytest.raises(AttributeError, match=r"'Users' object has no attribute 'atotal'$"):
        users.misspell()


@pytest.mark.parametrize("from_asyncio", [False, True])
def test_queue_get_returns_its_item_after_a_lost_response(monkeypatch, from_asyncio):
    jobs, host = handle(Jobs)
    jobs.put("scan")
    propose = host.propose

    def lose_answer(*arguments, **options):
        monkeypatch.undo()
        propose(*arguments, **options)
        raise OutcomeUnknown("no result came in time")

    monkeypatch.setattr(host, "propose", lose_answer)
    assert (asyncio.run(jobs.aget(wait=20)) if from_asyncio else jobs.get(wait=20)) == Delivery("scan", 1, 1)


def test_async_queue_get_rejects_a_negative_lifetime():
    jobs, _ = handle(Jobs)
    jobs.put("scan")
    with pytest.raises(Rejected, match="lifetime=-1"):
        asyncio.run(jobs.aget(lifetime=-1))
