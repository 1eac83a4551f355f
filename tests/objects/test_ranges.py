"""A table is scanned backwards, and a prefix of it is watched. `test_nodes.py` has both on real nodes and workers."""

import asyncio
from itertools import islice

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import Rejected
from raftcluster.objects import Dict, Replicated, Set, Table, command
from tests.objects.hosts import handle


class Numbers(Dict[tuple[str, int], int], name="numbers"): ...


class Words(Set[str], name="words"): ...


class Large(Replicated, name="large"):
    rows = Table(bytes, key=int)

    @command
    def fill(self, count: int, size: int) -> None:
        for number in range(count):
            self.rows[number] = bytes(size)


KEYS = st.tuples(st.sampled_from(["a", "ab", "b"]), st.integers(0, 30))
BOUNDS = st.none() | KEYS | st.tuples(st.sampled_from(["a", "ab", "b"]))


async def collect(items):
    return [each async for each in items]


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(st.sets(KEYS, max_size=50), st.sets(KEYS, max_size=50), BOUNDS, BOUNDS, BOUNDS)
def test_reverse_scan_returns_the_unexpired_rows_in_range(lasting, expiring, prefix, start, stop):
    """The tables of this host implement only the released protocol, as those of a user's test may."""
    numbers, host = handle(Numbers)
    numbers.update(dict.fromkeys(lasting, 1))
    numbers.update(dict.fromkeys(expiring, 2), ttl=5)
    host.advance(5)
    expected = [
        (key, 1)
        for key in sorted(lasting - expiring, reverse=True)
        if prefix is None or key[: len(prefix)] == prefix
        if start is None or start <= key
        if stop is None or key < stop
    ]
    assert list(numbers.items(prefix, start=start, stop=stop, reverse=True)) == expected
    assert asyncio.run(collect(numbers.aitems(prefix, start=start, stop=stop, reverse=True))) == expected


def test_all_iterators_support_reverse_order():
    numbers, _ = handle(Numbers)
    numbers.update({("a", 1): 10, ("a", 2): 20})
    assert list(reversed(numbers)) == [("a", 2), ("a", 1)]
    assert list(numbers.keys(reverse=True)) == [("a", 2), ("a", 1)]
    assert list(numbers.values(reverse=True)) == [20, 10]
    assert asyncio.run(collect(numbers.akeys(reverse=True))) == [("a", 2), ("a", 1)]
    assert asyncio.run(collect(numbers.avalues(reverse=True))) == [20, 10]
    words, _ = handle(Words)
    assert next(reversed(words), None) is None
    words.add("a")
    words.add("b")
    assert list(reversed(words)) == ["b", "a"]


def test_reverse_scan_paginates_over_large_rows():
    large, _ = handle(Large)
    large.fill(20, 200_000)
    assert list(reversed(large.rows)) == list(range(19, -1, -1))


def test_prefix_watch_yields_matching_writes_deletions_and_expirations():
    words, host = handle(Words)
    with words.table.watch(prefix="a/") as changes:
        for word in ("a", "a/1", "b/1", "a0"):
            words.add(word)
        words.add("a/2", ttl=1)
        words.discard("b/1")
        words.discard("a/1")
        host.advance(1)
        host.sweep()
        seen = [(each.number, each.key, each.is_deleted) for each in islice(changes, 4)]
    assert seen == [(2, "a/1", False), (5, "a/2", False), (7, "a/1", True), (8, "a/2", True)]
    with words.table.watch(2, prefix="a/") as changes:
        assert next(changes).number == 5


def test_watch_rejects_a_prefix_of_the_wrong_type():
    words, _ = handle(Words)
    with pytest.raises(Rejected, match="a bound in table: bytes where"):
        words.table.watch(prefix=b"a")
    with pytest.raises(Rejected, match="a bound in table: bytes where"):
        words.table.awatch(prefix=b"a")
