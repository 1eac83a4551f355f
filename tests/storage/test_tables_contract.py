"""The contract of `TableStore`, for LMDB and for the store in memory."""

import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.storage import tables
from raftcluster.storage.ports import Chunk, Health, Snapshot, TableStore, Unit
from tests.storage.models import Tables, apply_unit, content, table_history
from tests.storage.stores import TABLES, Backend, open_backend
from tests.support.digests import digest
from tests.support.helpers import eventually, memory


@pytest.fixture(params=TABLES)
def backend(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Backend]:
    with open_backend(request.param, tmp_path) as found:
        yield found


@pytest.fixture
def store(backend: Backend) -> Iterator[TableStore]:
    found = backend.open_tables()
    yield found
    found.close()


class StoreDriver:
    """Submits checkpoints and installs to a store, and records their results in order."""

    def __init__(self, store: TableStore) -> None:
        self.store = store
        self.results: list[tuple[int, bool]] = []
        self.health: list[Health] = []
        self._asked = 0
        store.on_health = lambda health, reason: self.health.append(health)

    def checkpoint(self, index: int, changes: Mapping[str, Mapping[bytes, bytes | None]]) -> None:
        self._asked += 1
        self.store.checkpoint(Unit(index, changes, b"anchor of %d" % index), self._note(index))

    def install(self, index: int, chunks: Iterable[Chunk]) -> None:
        self._asked += 1
        self.store.install(index, b"anchor of %d" % index, chunks, self._note(index))

    def wait_for_results(self) -> list[tuple[int, bool]]:
        eventually(lambda: len(self.results) == self._asked, what="done")
        self.store.refresh()
        return self.results

    def _note(self, index: int) -> Callable[[bool], None]:
        return lambda result: self.results.append((index, result))


def rows_of(snapshot: Snapshot | None) -> Tables:
    assert snapshot is not None
    tables: Tables = {}
    with closing(snapshot.chunks) as chunks:
        for table, rows in chunks:
            assert rows
            assert rows == sorted(rows)
            tables.setdefault(table, {}).update(rows)
    return tables


def digest_of(store: TableStore) -> tuple[int, bytes, dict[str, str]]:
    snapshot = store.snapshot()
    assert snapshot is not None
    return snapshot.index, snapshot.anchor, digest(snapshot)


def test_new_store_is_empty(store: TableStore) -> None:
    assert store.anchor() is None is store.snapshot()
    assert store.get("a.one", b"k") is None
    assert store.scan("a.one") == []
    store.refresh()
    assert store.anchor() is None
    assert store.scan("a.one") == []


def test_reads_see_a_new_checkpoint_only_after_the_store_is_refreshed(store: TableStore) -> None:
    driver = StoreDriver(store)
    driver.checkpoint(5, {"a.one": {b"k": b"v", b"gone": None}})
    eventually(lambda: driver.results == [(5, True)], what="done")
    assert store.get("a.one", b"k") is None
    assert store.anchor() is None
    store.refresh()
    assert store.get("a.one", b"k") == b"v"
    assert store.anchor() == (5, b"anchor of 5")

    # The same holds for deletions and new tables.
    driver.checkpoint(6, {"a.one": {b"k": None, b"l": b""}, "b.one": {b"k": b"w"}})
    eventually(lambda: len(driver.results) == 2, what="done")
    assert store.get("a.one", b"k") == b"v"
    assert store.get("b.one", b"k") is None
    assert store.scan("a.one") == [(b"k", b"v")]
    assert store.scan("b.one") == []
    store.refresh()
    assert store.get("a.one", b"k") is None
    assert store.get("a.one", b"l") == b""
    assert store.get("b.one", b"k") == b"w"


def test_backward_scan_returns_its_range_in_descending_order(store: TableStore) -> None:
    assert store.scan_back("a.one", b"", b"z", 5) == []
    longest = b"d" * 511
    keys = [b"b", b"c", longest, b"f"]
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": dict.fromkeys(keys, b"-")})
    driver.wait_for_results()
    store.refresh()
    bounds = [b"", b"a", *keys, longest + b"\0", b"e", b"z"]
    for start in bounds:
        for stop in bounds:
            expected = [(key, b"-") for key in reversed(keys) if start <= key < stop]
            assert store.scan_back("a.one", start, stop, 3) == expected[:3]


def test_checkpoint_with_a_stale_index_is_refused_and_changes_nothing(backend: Backend) -> None:
    store = backend.open_tables()
    driver = StoreDriver(store)

    # Only a checkpoint with a higher index than the last is accepted.
    for index in (3, 3, 2, 4, 1, 4):
        driver.checkpoint(index, {"a.one": {b"index": b"%d" % index, b"seen %d" % index: b""}})
    assert driver.wait_for_results() == [(3, True), (3, False), (2, False), (4, True), (1, False), (4, False)]
    expected = [(b"index", b"4"), (b"seen 3", b""), (b"seen 4", b"")]
    assert store.scan("a.one") == expected
    store.close()

    # The rule also holds after reopening.
    store = backend.open_tables()
    driver = StoreDriver(store)
    driver.checkpoint(4, {"a.one": {b"index": b"other"}})
    assert driver.wait_for_results() == [(4, False)]
    assert store.scan("a.one") == expected
    assert store.anchor() == (4, b"anchor of 4")
    store.close()


def test_empty_checkpoint_advances_the_index(store: TableStore) -> None:
    driver = StoreDriver(store)
    driver.checkpoint(1, {})
    assert driver.wait_for_results() == [(1, True)]
    assert store.anchor() == (1, b"anchor of 1")
    assert rows_of(store.snapshot()) == {}


def test_scan_respects_start_stop_and_limit(store: TableStore) -> None:
    driver = StoreDriver(store)
    longest = b"9" * limits.KEY_BYTES
    driver.checkpoint(1, {"a.one": {longest: b""} | {b"%03d" % number: b"" for number in range(500)}})
    driver.wait_for_results()

    def keys(start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        return [key for key, _ in store.scan("a.one", start, stop, limit)]

    every = [*(b"%03d" % number for number in range(500)), longest]
    assert keys(b"", None, 1000) == every
    assert keys(b"", None, 7) == every[:7]
    assert keys(b"100", b"105", 1000) == every[100:105]
    assert keys(b"100", b"400", 16) == every[100:116]
    assert keys(b"100", b"400", 299) == every[100:399]
    assert keys(b"1000", b"102", 9) == [b"101"]
    assert keys(b"300", b"200", 9) == keys(b"300", b"300", 9) == keys(b"", None, 0) == []
    assert keys(longest, None, 9) == keys(longest[:-1], longest + b"\0", 9) == [longest]
    assert keys(longest + b"\0", None, 9) == [], "beyond the longest key that there may be"
    assert keys(longest + b"0", longest + b"1", 9) == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", TABLES)
@given(seed=st.integers(0, 2**32), units=st.lists(st.integers(0, 12), min_size=1, max_size=4))
@settings(max_examples=30)
def test_reopened_store_matches_the_model_after_random_writes(kind: str, seed: int, units: list[int]) -> None:
    """For each number in `units`, the store is reopened and that many units are written."""
    tables: Tables = {"a.one": {}, "a.two": {}, "b.one": {}}
    history = table_history(seed)
    reached = None
    with tempfile.TemporaryDirectory(dir=memory()) as folder, open_backend(kind, Path(folder)) as backend:
        for count in (*units, 0):
            store = backend.open_tables()
            assert content(store) == tables
            assert store.anchor() == reached
            for unit in islice(history, count):
                store.checkpoint(unit, lambda result: None)
                apply_unit(tables, unit)
                reached = (unit.index, unit.anchor)
            store.close()


@pytest.mark.slow
def test_snapshot_is_isolated_from_concurrent_writes(store: TableStore) -> None:
    driver = StoreDriver(store)
    first: dict[bytes, bytes | None] = {b"%05d" % number: b"1" * 500 for number in range(4000)}
    driver.checkpoint(1, {"a.one": first, "b.one": {b"k": b"1"}})
    driver.wait_for_results()

    # Read one chunk, write many checkpoints, and then read the rest.
    snapshot = store.snapshot()
    assert snapshot is not None
    assert (snapshot.index, snapshot.anchor) == (1, b"anchor of 1")
    with closing(snapshot.chunks) as chunks:
        read = [next(chunks)]
        for index in range(2, 30):
            driver.checkpoint(
                index,
                {
                    "a.one": {b"%05d" % (4000 - index): None, b"x": b""},
                    "b.one": {b"k": b"%d" % index},
                    "c.one": {b"k": b""},
                },
            )
            driver.wait_for_results()
        read += chunks

    # The snapshot has the original rows, in chunks of bounded size.
    sizes = [sum(len(key) + len(value) for key, value in rows) for _, rows in read]
    assert len(read) == 5
    assert max(sizes) < 1.2 * limits.SNAPSHOT_CHUNK_BYTES
    assert [row for table, rows in read if table == "a.one" for row in rows] == sorted(first.items())
    assert read[-1] == ("b.one", [(b"k", b"1")])

    # A new snapshot has the later writes.
    newer = rows_of(store.snapshot())
    assert newer["b.one"] == {b"k": b"29"}
    assert len(newer["a.one"]) == 4000 - 28 + 1
    assert newer["c.one"] == {b"k": b""}


def test_snapshot_reports_row_counts(
    store: TableStore, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))  # runs stay, however long this takes
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"%d" % number: b"" for number in range(300)}, "b.one": {b"k": b""}})
    driver.checkpoint(2, {"a.one": {b"7": None, b"new": b""}, "b.one": {b"k": None}})
    driver.wait_for_results()
    snapshot = store.snapshot()
    at_rest = {} if "runs" in request.node.name else {"a.one": 300, "b.one": 0}
    assert snapshot is not None
    assert snapshot.counts == at_rest
    assert {table: len(rows) for table, rows in rows_of(snapshot).items()} == {"a.one": 300}


def test_digests_match_only_for_equal_tables(backend: Backend, tmp_path: Path) -> None:
    store = backend.open_tables()
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"k": b"v", b"gone": b""}, "a.two": {b"gone": b""}, "b.one": {b"ab": b"c"}})
    driver.checkpoint(2, {"a.one": {b"gone": None}, "a.two": {b"gone": None}})
    driver.wait_for_results()
    found = digest_of(store)
    assert found[2].keys() == {"a.one", "b.one"}, "an emptied table is as one that never was"
    with open_backend("memory", tmp_path) as other_backend:
        other = other_backend.open_tables()
        other_driver = StoreDriver(other)
        other_driver.checkpoint(2, {"a.one": {b"k": b"v"}, "b.one": {b"a": b"bc"}})
        other_driver.wait_for_results()
        assert digest_of(other)[2]["a.one"] == found[2]["a.one"]
        assert digest_of(other)[2]["b.one"] != found[2]["b.one"]
    store.close()


def test_snapshot_install_replaces_all_tables(backend: Backend, store: TableStore, tmp_path: Path) -> None:
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"old": b""}, "old.one": {b"old": b""}})

    # Install a snapshot from another store.
    with tempfile.TemporaryDirectory() as folder, open_backend("lmdb", Path(folder)) as source_backend:
        source = source_backend.open_tables()
        source_driver = StoreDriver(source)
        source_driver.checkpoint(
            9, {"a.one": {b"%05d" % number: b"n" * 300 for number in range(5000)}, "new.one": {b"k": b"v"}}
        )
        source_driver.wait_for_results()
        snapshot = source.snapshot()
        assert snapshot is not None
        driver.install(9, chunks=snapshot.chunks)
        assert driver.wait_for_results() == [(1, True), (9, True)]
        assert digest_of(store) == digest_of(source)
        source.close()

    # The old rows are gone, and a dropped table can be created again.
    assert store.anchor() == (9, b"anchor of 9")
    assert store.scan("old.one") == []
    assert store.get("a.one", b"old") is None
    assert store.get("new.one", b"k") == b"v"
    driver.checkpoint(10, {"old.one": {b"k": b"again"}})
    assert driver.wait_for_results()[-1] == (10, True)
    assert store.scan("old.one") == [(b"k", b"again")]


class InterruptedChunks:
    """A snapshot source that fails midway."""

    def __iter__(self) -> Iterator[Chunk]:
        yield "a.one", [(b"new", b"")]
        yield "new.one", [(b"new", b"")]
        raise ConnectionResetError("the sender is gone")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("index", "chunks"),
    [
        (9, InterruptedChunks()),
        (9, [("a.one", [(b"b", b""), (b"a", b"")])]),
        (9, [("a.one", [(b"a", b"")]), ("a.one", [(b"a", b"")])]),
        (9, [("a.one", [(b"a", b"")]), ("A.one", [])]),
        (9, [("checkpoint", [(b"index", b"\0" * 8)])]),
        (9, [("a.one", [(b"", b"")])]),
        (9, [("a.one", [(b"k" * 512, b"")])]),
        (9, [("a.one", [(b"k", "text")])]),
        (9, [("a.one", [(b"k",)])]),
        (9, [("a.one", [None])]),
        (9, [("a.one",)]),
        (4, [("a.one", [(b"new", b"")])]),
    ],
    ids="torn unordered repeated name own-name empty-key long-key text row no-row chunk older".split(),
)
def test_invalid_snapshot_leaves_the_tables_unchanged(
    backend: Backend, store: TableStore, index: int, chunks: Iterable[Chunk]
) -> None:
    driver = StoreDriver(store)
    driver.checkpoint(5, {"a.one": {b"old": b"1"}, "b.one": {b"old": b"2"}})
    driver.wait_for_results()
    before = digest_of(store)
    driver.install(index, chunks)
    assert driver.wait_for_results() == [(5, True), (index, False)]
    assert digest_of(store) == before
    assert content(store) == {
        "a.one": {b"old": b"1"},
        "a.two": {},
        "b.one": {b"old": b"2"},
    }

    # The store remains usable.
    assert store.health == "ok"
    assert driver.health == []
    driver.checkpoint(6, {"new.one": {b"k": b"v"}})
    assert driver.wait_for_results()[-1] == (6, True)
    assert store.get("new.one", b"k") == b"v"


def test_checkpoint_older_than_the_installed_snapshot_is_discarded(store: TableStore) -> None:
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"k": b"1"}})
    driver.install(9, [("a.one", [(b"k", b"9")])])
    driver.checkpoint(8, {"a.one": {b"k": b"8", b"l": b"8"}})
    driver.install(9, [("a.one", [(b"k", b"9")])])
    assert driver.wait_for_results() == [(1, True), (9, True), (8, False), (9, True)]
    assert store.scan("a.one") == [(b"k", b"9")]
    assert store.anchor() == (9, b"anchor of 9")


def test_checkpoints_are_queued_while_the_disk_is_full(backend: Backend, store: TableStore) -> None:
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"k": b"1"}})
    driver.wait_for_results()

    # While the disk is full, reads see the last durable checkpoint.
    backend.fill_disk()
    for index in range(2, 6):
        driver.checkpoint(index, {"a.one": {b"k": b"%d" % index, b"%d" % index: b""}})
    eventually(lambda: driver.health == ["full"], what="health")
    store.refresh()
    assert store.get("a.one", b"k") == b"1"
    assert rows_of(store.snapshot()) == {"a.one": {b"k": b"1"}}
    assert driver.results == [(1, True)]

    # Once there is space, the queued checkpoints complete in order.
    backend.repair_disk()
    assert driver.wait_for_results() == [(index, True) for index in range(1, 6)]
    assert driver.health == ["full", "ok"]
    assert store.health == "ok"
    assert store.scan("a.one") == [(b"2", b""), (b"3", b""), (b"4", b""), (b"5", b""), (b"k", b"5")]


def test_close_on_a_full_disk_discards_queued_checkpoints(backend: Backend) -> None:
    store = backend.open_tables()
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"k": b"1"}})
    driver.wait_for_results()
    backend.fill_disk()
    for index in range(2, 6):
        driver.checkpoint(index, {"a.one": {b"k": b"%d" % index}})
    eventually(lambda: driver.health == ["full"], what="health")
    store.close()
    backend.repair_disk()
    assert driver.results == [(1, True)]
    store = backend.open_tables()
    assert store.anchor() == (1, b"anchor of 1")
    assert store.get("a.one", b"k") == b"1"
    store.close()


def test_write_error_stops_all_later_writes_while_reads_continue(backend: Backend) -> None:
    store = backend.open_tables()
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"k": b"1"}})
    driver.wait_for_results()

    # One write fails.
    backend.break_disk()
    driver.checkpoint(2, {"a.one": {b"k": b"2"}})
    eventually(lambda: driver.health == ["failed"], what="health")

    # The disk recovers, but the store accepts neither checkpoints nor installs.
    backend.repair_disk()
    driver.checkpoint(3, {"a.one": {b"k": b"3"}})
    driver.install(4, [("a.one", [(b"k", b"4")])])
    assert store.health == "failed"
    assert store.get("a.one", b"k") == b"1"
    store.close()
    assert driver.results == [(1, True)]

    # Only the first checkpoint is on the disk.
    store = backend.open_tables()
    assert store.anchor() == (1, b"anchor of 1")
    assert store.get("a.one", b"k") == b"1"
    store.close()


def test_close_flushes_queued_checkpoints_and_aborts_open_snapshots(backend: Backend) -> None:
    store = backend.open_tables()
    driver = StoreDriver(store)
    driver.checkpoint(1, {"a.one": {b"k": b"1"}, "b.one": {b"k": b"1"}})
    driver.wait_for_results()

    # Close the store with queued checkpoints, a partly read snapshot and an unread one.
    snapshot = store.snapshot()
    unread = store.snapshot()
    assert snapshot is not None
    assert unread is not None
    assert next(snapshot.chunks) == ("a.one", [(b"k", b"1")])
    for index in range(2, 20):
        driver.checkpoint(index, {"a.one": {b"k": b"%d" % index}})
    store.close()
    store.close()
    assert driver.results == [(index, True) for index in range(1, 20)]
    with pytest.raises(Unavailable):
        next(snapshot.chunks)
    unread.chunks.close()

    # The last queued checkpoint is on the disk.
    store = backend.open_tables()
    assert store.anchor() == (19, b"anchor of 19")
    assert store.get("a.one", b"k") == b"19"
    store.close()
