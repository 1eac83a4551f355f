"""What `Dict`, `Set` and `Counter` have gained since release 0.2, on one host in memory."""

import asyncio
import math
from typing import Generic, TypeVar

import pytest

from raftcluster import Rejected
from raftcluster.objects import Counter, Dict, NoSuchKey, Set, Table, command, read
from tests.objects.hosts import handle

T = TypeVar("T")


class Blocked(Set[str], name="blocked"): ...


class Pairs(Set[tuple[str, int]], name="pairs"): ...


class Visits(Counter, name="visits"): ...


class Sizes(Dict[str, int], name="sizes"):
    @command
    def keep(self, key: str, ttl: float | None = None, expires: float | None = None) -> None:
        self.table.set(key, 2, ttl=ttl, expires=expires)

    @command
    def double(self, key: str) -> None:
        self[key] *= 2


def test_missing_key_of_a_dict_names_the_dict():
    sizes, _ = handle(Sizes)
    with pytest.raises(NoSuchKey, match="sizes has no key 'a'") as caught:
        sizes["a"]
    assert caught.value.subject == "sizes"


def test_missing_key_in_a_command_keeps_its_replicated_text():
    sizes, _ = handle(Sizes)
    with pytest.raises(NoSuchKey, match="table has no key 'a'"):
        sizes.double("a")


def test_counter_set_returns_the_previous_value():
    visits, _ = handle(Visits)
    assert visits.set(7) == 0
    assert visits.add() == 8
    assert visits.set(-1) == 8
    assert asyncio.run(visits.aset(3, key="/")) == 0
    assert dict(visits.table.items()) == {"": -1, "/": 3}


@pytest.mark.parametrize("collect", [list, tuple, set, iter, dict.fromkeys])
def test_set_update_accepts_any_iterable(collect):
    pairs, _ = handle(Pairs)
    pairs.update(collect([("b", 1), ("a", 2), ("b", 1)]))
    assert list(pairs) == [("a", 2), ("b", 1)]


@pytest.mark.parametrize("items", ["abc", 7, ["a", 7], ["a", "b" * 600]])
def test_invalid_set_update_adds_nothing(items):
    blocked, _ = handle(Blocked)
    with pytest.raises(Rejected):
        blocked.update(items)
    assert list(blocked) == []


def test_set_pop_returns_items_in_order_and_skips_expired_items():
    pairs, host = handle(Pairs)
    pairs.update([("a", number) for number in range(50)], ttl=5)
    pairs.update([("c", 1), ("b", 1)])
    host.advance(5)
    assert pairs.pop() == ("b", 1)
    assert pairs.pop() == ("c", 1)
    with pytest.raises(NoSuchKey, match="pairs is empty"):
        pairs.pop()


def test_removing_a_missing_item_raises_key_error():
    blocked, _ = handle(Blocked)
    blocked.update(["a", "b"])
    blocked.remove("a")
    with pytest.raises(KeyError, match="blocked has no item 'a'"):
        blocked.remove("a")
    assert list(blocked) == ["b"]


def test_set_can_be_modified_through_async_methods():
    blocked, _ = handle(Blocked)

    async def work():
        await blocked.aupdate(["a", "b", "c"])
        await blocked.aremove("a")
        return await blocked.apop()

    assert asyncio.run(work()) == "b"
    assert list(blocked) == ["c"]


class OwnNames(Generic[T]):  # noqa: UP046 - programs still use this spelling
    """A command, a table and a plain method with the names of methods of `Set`."""

    update = Table(int)

    @command
    def pop(self, note: T) -> T:
        self.update["pops"] = self.update.get("pops", 0) + 1
        return note

    def remove(self):
        return "own"


class MixinFirst(OwnNames[bytes], Set[str], name="own"): ...


def test_set_subclass_can_override_built_in_methods():
    own, _ = handle(MixinFirst)
    own.add("a")
    assert own.pop(b"1") == b"1"
    assert asyncio.run(own.apop(b"2")) == b"2"
    assert own.update["pops"] == 2
    assert own.remove() == "own"
    assert list(own) == ["a"]
    assert MixinFirst._definition.signatures["pop"] == "(note: bytes) -> bytes"


def test_subclass_can_override_a_built_in_command_with_a_read_method():
    class Own(Counter, name="own"):
        @read
        def set(self) -> list[str]:
            return list(self)

    own, _ = handle(Own)
    own.add(key="a")
    assert own.set() == ["a"]


@pytest.mark.parametrize("ttl", [-5, 0, math.nan, -math.inf, math.inf])
def test_non_positive_or_non_finite_ttl_is_rejected(ttl):
    sizes, _ = handle(Sizes)
    blocked, _ = handle(Blocked)
    sizes["a"] = 1
    blocked.add("a")
    for call in (
        lambda: sizes.set("a", 2, ttl),
        lambda: asyncio.run(sizes.aset("a", 2, ttl=ttl)),
        lambda: sizes.update({"a": 2}, ttl=ttl),
        lambda: sizes.setdefault("b", 2, ttl=ttl),
        lambda: sizes.compare_and_set("a", 1, 2, ttl=ttl),
        lambda: blocked.add("b", ttl=ttl),
        lambda: blocked.update(["a"], ttl=ttl),
    ):
        with pytest.raises(Rejected, match=r"ttl=\S+ is invalid"):
            call()
    with pytest.raises(Rejected, match=r"ttl=\S+ is invalid"):
        sizes.set.submit(lambda _, error: pytest.fail(str(error)), "a", 2, ttl=-5)
    assert dict(sizes.items()) == {"a": 1}
    assert list(blocked) == ["a"]


@pytest.mark.parametrize("expiry", [{"ttl": -5}, {"ttl": 0}, {"expires": 1}, {"expires": -1}])
def test_setting_an_expiry_in_the_past_inside_a_command_deletes_the_row(expiry):
    sizes, _ = handle(Sizes)
    sizes["a"] = 1
    sizes.keep("a", **expiry)
    assert "a" not in sizes


@pytest.mark.parametrize("name", ["ttl", "expires"])
def test_nan_expiry_inside_a_command_is_rejected(name):
    sizes, _ = handle(Sizes)
    sizes["a"] = 1
    with pytest.raises(Rejected, match=f"{name}=nan is invalid"):
        sizes.keep("a", **{name: math.nan})
    assert sizes["a"] == 1


def test_negative_ttl_from_an_older_client_is_accepted():
    blocked, host = handle(Blocked)
    assert host.propose("blocked", ["add", {"item": "a", "ttl": -5.0}]) is True
    assert "a" not in blocked
