"""Sorting, merging and looking up seeded rows gives what a dictionary would."""

from random import Random

import pytest

from raftcluster.storage import runs
from raftcluster.storage.lookup import BloomFilter, RowFinder, RunIndex
from raftcluster.storage.rows import merged_rows, sorted_rows
from tests.support.helpers import SEED


def new_changes(chance, most):
    """Keys of different lengths, with common beginnings."""
    parts = [b"\0", b"a", b"\xff", b"1234567", chance.randbytes(3)]
    keys = [b"".join(chance.choices(parts, k=chance.randint(1, 5))) for _ in range(chance.randrange(most))]
    return {key: chance.choice([None, b"", b"-", b"value", key]) for key in keys}


@pytest.mark.slow
def test_merged_rows_are_the_newest_versions_in_key_order():
    chance = Random(SEED)
    for _ in range(300):
        table, *layers = [new_changes(chance, chance.choice([2, 100, 700])) for _ in range(chance.randint(1, 9))]
        table = {key: value for key, value in table.items() if value is not None}
        newest = sorted({key: value for layer in (table, *layers) for key, value in layer.items()}.items())
        for only_live in (False, True):
            found = [sorted_rows(layer, b"+", runs.REMOVED) for layer in reversed(layers)]
            merged = merged_rows(found, sorted_rows(table, b"", None), runs.REMOVED, only_live)
            assert list(merged) == [row for row in newest if row[1] is not None or not only_live]


@pytest.mark.slow
def test_lookups_return_the_newest_version_of_each_row():
    chance = Random(SEED)
    for _ in range(100):
        table, *layers = [new_changes(chance, 60) for _ in range(chance.randint(1, 7))]
        found = [dict(sorted_rows(layer, b"+", runs.REMOVED)) for layer in layers]
        newest = {key: value for layer in (table, *layers) for key, value in layer.items()}
        keys, room = [*newest, *new_changes(chance, 60)], chance.choice([1, 500])
        generations, every = [], BloomFilter(room, 8)
        every.add(newest)
        for generation in (found[3:], found[:3]):
            generations.append((RunIndex(room), generation))
            for ordinal, run in enumerate(generation, 1):
                generations[-1][0].enter(run, ordinal)

        def read(key, _, database):
            return database.get(key)

        get = RowFinder(read, table, every, generations, runs.REMOVED, OSError, RuntimeError).get
        assert list(map(get, keys)) == list(map(newest.get, keys))


def test_read_error_is_raised_as_the_configured_exception_type():
    def read(*_):
        raise OSError("damaged")

    with pytest.raises(RuntimeError, match="damaged"):
        RowFinder(read, None, None, [], runs.REMOVED, OSError, RuntimeError).get(b"key")
