"""The storage's components in C beside their Python versions, with seeded rows."""

from random import Random

import pytest

from raftcluster.native import PLAIN
from raftcluster.storage import runs
from tests.native.built import built_extension
from tests.support.helpers import SEED

pytestmark = pytest.mark.slow


def both(name):
    return getattr(built_extension(), name), PLAIN[name]


def new_changes(chance, most):
    """Keys with common beginnings, shorter and longer than the eight bytes that are compared as a number."""
    parts = [b"\0", b"a", b"\xff", b"1234567", chance.randbytes(3)]
    keys = [b"".join(chance.choices(parts, k=chance.randint(1, 5))) for _ in range(chance.randrange(most))]
    return {key: chance.choice([None, b"", b"-", b"value", key]) for key in keys}


def test_c_and_python_sort_and_merge_rows_identically():
    chance = Random(SEED)
    for _ in range(300):
        found = []
        for changes in [new_changes(chance, chance.choice([2, 100])) for _ in range(chance.randint(1, 9))]:
            for marks in ((b"", None), (b"+", runs.REMOVED)):
                ours, plain = (list(sort(changes, *marks)) for sort in both("sorted_rows"))
                assert ours == plain
            found.append(plain)
        table = found.pop()
        ours, plain = (list(merge(list(map(iter, found)), iter(table), runs.REMOVED)) for merge in both("merged_rows"))
        assert ours == plain


@pytest.mark.parametrize("row", [None, b"key", (), (None, b""), ("text", b""), (b"key", 1), (b"key",)])
def test_malformed_row_raises_an_error(row):
    with pytest.raises((TypeError, ValueError, IndexError)):
        list(built_extension().merged_rows([iter([(b"a", b"+"), row or [], (b"z", b"+")])], iter(()), runs.REMOVED))
    with pytest.raises(TypeError):
        list(built_extension().sorted_rows({b"a": b"", row: 1}, b"+", runs.REMOVED))


def test_c_and_python_lookups_return_the_same_rows():
    chance = Random(SEED)
    for _ in range(100):
        table, *layers = [new_changes(chance, 60) for _ in range(chance.randint(1, 7))]
        found = [dict(PLAIN["sorted_rows"](layer, b"+", runs.REMOVED)) for layer in layers]
        newest = {key: value for layer in (table, *layers) for key, value in layer.items()}
        keys, room, seen = [*newest, *new_changes(chance, 60)], chance.choice([1, 500]), []
        for bloom, index, finder in zip(both("BloomFilter"), both("RunIndex"), both("RowFinder"), strict=True):
            generations, every, reads = [], bloom(room, 8), []
            every.add(newest)
            for generation in (found[3:], found[:3]):
                generations.append((index(room), generation))
                for ordinal, run in enumerate(generation, 1):
                    generations[-1][0].enter(run, ordinal)

            def read(key, _, database, reads=reads):
                reads.append((key, id(database)))
                return database.get(key)

            get = finder(read, table, every, generations, runs.REMOVED, OSError, RuntimeError).get
            assert list(map(get, keys)) == list(map(newest.get, keys))
            seen.append((reads, every.left))
        assert seen[0] == seen[1]


@pytest.mark.parametrize("version", [0, 1], ids=["c", "python"])
def test_read_error_is_raised_as_the_configured_exception_type(version):
    finder = both("RowFinder")[version]

    def read(*_):
        raise OSError("damaged")

    with pytest.raises(RuntimeError, match="damaged"):
        finder(read, None, None, [], runs.REMOVED, OSError, RuntimeError).get(b"key")
