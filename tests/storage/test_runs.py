"""Large batches of changes (bursts) are written to sorted runs, which a sweep later merges into their table.

A unit is the set of changes in one checkpoint. The tests use small bounds, so that runs and sweeps are frequent.
"""

import random
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import lmdb
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import StorageFailed
from raftcluster.internal import limits
from raftcluster.storage import filters, key_files, runs, sweep_pace, tables
from raftcluster.storage.ports import Unit
from raftcluster.storage.rows import merged_rows, sorted_rows
from raftcluster.storage.tables import LmdbTableStore
from tests.support.helpers import SEED, eventually

SMALL = runs.RunBounds(burst_keys=50, burst_share=2, run_keys=200, runs=3, slice_keys=64)
ROWS = st.dictionaries(st.binary(min_size=1, max_size=2), st.none() | st.binary(max_size=2), max_size=30)


@pytest.mark.slow
@given(layers=st.lists(ROWS, min_size=1, max_size=5), plain=st.booleans())
def test_merging_yields_the_newest_version_of_every_key_in_order(
    layers: list[dict[bytes, bytes | None]], plain: bool
) -> None:
    if plain:
        layers[0] = {key: value or b"" for key, value in layers[0].items()}
    wanted: dict[bytes, bytes | None] = {}
    for layer in layers:
        wanted.update(layer)
    table = sorted_rows(layers.pop(0) if plain else {}, b"", None)
    found = [sorted_rows(layer, b"+", runs.REMOVED) for layer in reversed(layers)]
    assert list(merged_rows(found, table, runs.REMOVED)) == sorted(wanted.items(), key=lambda row: row[0])


@pytest.mark.slow
@given(
    st.dictionaries(
        st.sampled_from(["a.one", "b.two"]),
        st.lists(st.lists(st.integers(0, 99), min_size=1, max_size=3, unique=True), min_size=1, max_size=2),
    )
)
def test_sorted_run_metadata_survives_serialization(numbers: dict[str, list[list[int]]]) -> None:
    generations = {
        table: tuple(
            runs.RunGeneration(at + 1, tuple(f"{table}@{run}" for run in each), full=at < len(found) - 1)
            for at, each in enumerate(found)
        )
        for table, found in numbers.items()
    }
    assert runs.decode(runs.encode(generations)) == generations


class CheckedStore:
    """A store with a table of 1,000 rows, and a model of its content."""

    def __init__(self, path: Path, seed: int, bounds: runs.RunBounds = SMALL) -> None:
        print(f"seed {seed}")
        self.rng = random.Random(seed)
        self.store = LmdbTableStore(path, bounds=bounds)
        self.rows: dict[bytes, bytes] = {}
        self.index = 0
        self.burst(1000)
        assert self.runs == set(), "an empty table is filled without a detour"

    def burst(self, keys: int, *, wait: bool = True) -> None:
        """Write one unit with `keys` new rows, and some updates and deletions."""
        index = self.index + 1
        changes: dict[bytes, bytes | None] = {self.rng.randbytes(8): b"%d" % index for _ in range(keys)}
        for key in self.rng.sample(sorted(self.rows), min(len(self.rows), keys // 4)):
            changes[key] = None if self.rng.random() < 0.5 else b"again %d" % index
        self.write(changes, wait=wait)

    def write(self, changes: dict[bytes, bytes | None], *, wait: bool = True) -> None:
        """Write `changes` as the next unit."""
        self.index += 1
        for key, value in changes.items():
            if value is None:
                del self.rows[key]
            else:
                self.rows[key] = value
        answers: list[bool] = []
        self.store.checkpoint(Unit(self.index, {"a.one": changes}, b"anchor"), answers.append)
        if wait:
            eventually(lambda: answers == [True], what="the unit")
            self.store.refresh()

    @property
    def runs(self) -> set[str]:
        """The names of the current runs."""
        return {run for found in self.store._state.generations.values() for each in found for run in each.runs}

    def lengths(self) -> list[int]:
        """Return the number of rows in each run."""
        with self.store._env.reading() as transaction:
            state = self.store._state
            return [transaction.stat(state.handles[run])["entries"] for run in sorted(self.runs)]

    def wait_for_filter(self, other_than: object = None) -> Any:
        """Wait for a complete filter of the table, and return it."""

        def found() -> Any:
            self.store.renew()
            current = self.store._view.filters.get("a.one")
            return None if current is other_than else current

        return eventually(found, what="the filter")

    def check(self) -> None:
        """Compare lookups, scans in both directions and a snapshot with the model."""
        store = self.store
        wanted = sorted(self.rows.items())
        assert store.scan("a.one", limit=10**6) == wanted
        some = self.rng.sample(wanted, 100)
        assert [store.get("a.one", key) for key, _ in some] == [value for _, value in some]
        assert store.get("a.one", b"absent") is None
        start, stop = sorted(key for key, _ in some[:2])
        assert store.scan("a.one", limit=4_000) == wanted[:4_000], "a row at a time"
        assert store.scan("a.one", start, stop, 20) == [row for row in wanted if start <= row[0] < stop][:20]
        assert store.scan("a.one", start + b"\0", None, 7) == [row for row in wanted if row[0] > start][:7]
        assert store.scan_back("a.one", b"", b"\xff" * 600, 500) == wanted[::-1][:500]
        assert store.scan_back("a.one", start, stop, 20) == [row for row in wanted if start <= row[0] < stop][::-1][:20]
        snapshot = store.snapshot()
        assert snapshot is not None
        with closing(snapshot.chunks) as chunks:
            assert [row for _, rows in chunks for row in rows] == wanted
        if "a.one" in snapshot.counts:
            assert snapshot.counts["a.one"] == len(wanted)


def wait_until_swept(checked: CheckedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait until all runs are swept."""
    with monkeypatch.context() as patch:
        patch.setattr(tables, "IDLE_SECONDS", 0.0)
        patch.setattr(sweep_pace, "MIN_KEYS_PER_SECOND", 20_000)
        eventually(lambda: not checked.runs, what="the table at rest")


@pytest.fixture
def checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CheckedStore]:
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))  # runs stay, however long a test takes
    found = CheckedStore(tmp_path, SEED)
    yield found
    found.store.close()


@pytest.mark.slow
def test_lookups_scans_and_snapshots_include_unmerged_rows(checked: CheckedStore) -> None:
    seen: set[int] = set()
    for _ in range(40):
        checked.burst(150)
        seen.add(len(checked.runs))
        checked.check()
    assert max(seen) >= SMALL.runs, "runs came and went"
    assert len(seen) > 2, "runs came and went"


def test_sorted_run_size_stays_bounded_under_bursty_writes(checked: CheckedStore) -> None:
    """A sweep that counted planned keys instead of moved ones would fall behind.

    The next generation's last run would then grow without bound.
    """
    longest = 0
    for _ in range(6):
        for keys in (900, 120, 120, 120):
            checked.burst(keys)
            longest = max([longest, *checked.lengths()])
    assert longest <= SMALL.run_keys + 900 * 5 // 4, "a run that was full took more"


def test_large_write_bursts_trigger_early_compaction(checked: CheckedStore) -> None:
    """Otherwise the generation's index and the table's filter would grow with the size of the checkpoints."""
    checked.burst(400)
    checked.burst(400)
    eventually(lambda: not checked.runs or runs.is_due(checked.store._state.generations.get("a.one", ())))
    checked.check()


@pytest.mark.slow
@pytest.mark.parametrize("replaced_share", [0, 0.5, 1], ids=["overwritten", "mixed", "replaced"])
def test_space_amplification_is_bounded(tmp_path, replaced_share):
    """Old versions and removed keys take space, and every scan must pass them."""
    checked = CheckedStore(tmp_path, SEED, replace(SMALL, runs=runs.DEFAULT.runs))
    most_keys = 0
    with closing(checked.store):
        for unit in range(120):
            changes = {}
            for key in checked.rng.sample(sorted(checked.rows), checked.rng.randint(100, 250)):
                if checked.rng.random() < replaced_share:
                    changes[key] = None
                    changes[checked.rng.randbytes(8)] = b"new"
                else:
                    changes[key] = b"%d" % unit
            checked.write(changes)
            most_keys = max(most_keys, sum(checked.lengths()))
        checked.check()
    # One generation is swept while the next one fills. Each has four keys for a row, and the unit that made it full.
    assert 0 < most_keys <= 10 * len(checked.rows)


def test_small_write_does_not_create_a_new_sorted_run(checked: CheckedStore) -> None:
    checked.burst(10)
    assert checked.runs == set()
    checked.burst(200)
    checked.burst(4)
    assert checked.runs
    checked.check()


def test_close_merges_all_sorted_runs_into_the_main_table(checked: CheckedStore, tmp_path: Path) -> None:
    for _ in range(5):
        checked.burst(150)
    checked.store.close()
    with lmdb.open(str(tmp_path), max_dbs=600, readonly=True) as env, env.begin(env.open_db(b"a.one")) as transaction:
        assert list(transaction.cursor()) == sorted(checked.rows.items())


def test_store_can_be_reopened_with_a_lower_limit_on_sorted_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stored generations have more runs than the new bounds allow, and so more names are taken."""
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))

    # Accumulate runs under large bounds.
    store = LmdbTableStore(
        tmp_path / "old",
        bounds=runs.RunBounds(burst_keys=1, burst_share=0, run_keys=1, runs=9, slice_keys=1, sample_keys=0),
    )
    rows: dict[bytes, bytes | None] = {}
    answers: list[bool] = []
    for index in range(1, 10):
        rows[b"%d" % index] = b"v"
        store.checkpoint(Unit(index, {"a.one": {b"%d" % index: b"v"}}, b"anchor"), answers.append)
        eventually(lambda index=index: len(answers) == index, what="the unit")  # type: ignore[misc]
    shutil.copytree(tmp_path / "old", tmp_path / "new")  # as after a crash
    store.close()

    # Open the copy with one run per generation, and keep writing.
    store = LmdbTableStore(
        tmp_path / "new",
        bounds=runs.RunBounds(burst_keys=1, burst_share=0, run_keys=1, runs=1, slice_keys=1, sample_keys=0),
    )
    assert len(store._state.generations["a.one"][0].runs) > 2
    for index in range(10, 20):
        rows[b"%d" % index] = b"v"
        store.checkpoint(Unit(index, {"a.one": {b"%d" % index: b"v"}}, b"anchor"), answers.append)
        eventually(lambda index=index: len(answers) == index, what="the unit")  # type: ignore[misc]
    store.refresh()
    assert dict(store.scan("a.one")) == rows
    assert store.health == "ok"
    store.close()


def test_larger_tables_allow_more_and_larger_sorted_runs() -> None:
    bounds = runs.RunBounds(runs=3, most_runs=8, rows_a_run=1000)
    assert [bounds.full_runs(rows) for rows in (0, 3_999, 4_000, 8_999, 10**9)] == [3, 3, 4, 8, 8]
    assert [runs.DEFAULT.full_run(rows) for rows in (0, 10**6, 1_920_000, 10**9)] == [6_144, 6_144, 10_000, 18_432]
    assert runs.DEFAULT.most_runs < 256, "an ordinal is a byte"


@pytest.mark.slow
def test_sorted_run_limit_grows_with_table_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))
    bounds = replace(SMALL, runs=1, most_runs=4, rows_a_run=250)
    checked = CheckedStore(tmp_path, SEED, bounds)
    most = 0
    with closing(checked.store):
        for _ in range(20):
            checked.burst(200)
            most = max(most, *(len(each.runs) for each in checked.store._state.generations["a.one"]))
            checked.check()
    assert most == 4


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + 3))
def test_bloom_filter_built_during_writes_contains_every_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(filters, "SLICE_SECONDS", 0.0)
    monkeypatch.setattr(filters, "PART_KEYS", 300)
    read_slice = filters.FilterBuilder.read_slice
    allowed = threading.Semaphore(0)
    monkeypatch.setattr(
        filters.FilterBuilder, "read_slice", lambda *given: read_slice(*given) if allowed.acquire(timeout=0.001) else {}
    )
    checked = CheckedStore(tmp_path, seed)
    completed = []

    def has_three_filters() -> bool:
        allowed.release()  # There is one slice for each unit.
        checked.burst(checked.rng.choice((5, 100)))
        if found := checked.store._view.filters.get("a.one"):
            assert all(map(found.may_have, checked.rows))
            found.left = -1  # The next filter begins while the table has runs.
            completed.append(found)
        return len(set(completed)) == 3

    with closing(checked.store):
        eventually(has_three_filters, 60)


def test_bloom_filter_is_built_after_open_and_after_snapshot_install(checked: CheckedStore, tmp_path: Path) -> None:
    checked.store.close()
    checked.store = LmdbTableStore(tmp_path, bounds=SMALL)
    after_start = checked.wait_for_filter()
    assert all(map(after_start.may_have, checked.rows))

    # An install replaces all keys, so it needs a new filter.
    rows = [(b"installed %03d" % number, b"") for number in range(100)]
    answers: list[bool] = []
    checked.store.install(9, b"anchor", [("a.one", rows)], answers.append)
    eventually(lambda: answers)
    checked.store.refresh()
    assert all(checked.wait_for_filter(other_than=after_start).may_have(key) for key, _ in rows)


@pytest.mark.slow
def test_scan_results_do_not_depend_on_earlier_scans(checked: CheckedStore) -> None:
    for _ in range(5):
        checked.burst(150)
        keys = sorted(checked.rows)
        bounds = [b"", *(key + more for key in (*keys[:2], *keys[-2:]) for more in (b"", b"\0", b"\1"))]
        for _ in range(300):
            start, stop = checked.rng.choices(bounds, k=2)
            found = [key for key, _ in checked.store.scan("a.one", start, stop, 3)]
            assert found == [key for key in keys if start <= key < stop][:3]


def test_bloom_filter_over_capacity_has_no_false_negatives(checked: CheckedStore) -> None:
    full = checked.wait_for_filter()
    full.left = 15
    checked.burst(30)
    assert all(map(checked.store._view.filters["a.one"].may_have, checked.rows))
    new = checked.wait_for_filter(other_than=full)
    assert new.left > 0
    assert all(map(new.may_have, checked.rows))
    checked.check()


def test_new_keys_can_be_read_immediately_after_a_commit(
    checked: CheckedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, seen, answers = checked.store, [], []
    rows = {b"new %02d" % number: b"v" for number in range(20)}

    def read(reached: str) -> None:
        if reached == "tables.commit.after":
            store.refresh()
            seen.append({key: store.get("a.one", key) for key in rows})

    checked.wait_for_filter().left = 0
    monkeypatch.setattr(tables.failpoints, "reach", read)
    store.checkpoint(Unit(2, {"a.one": rows}, b"anchor"), answers.append)
    assert eventually(lambda: answers) == [True]
    assert seen == [rows]


def test_sorted_runs_survive_a_process_crash(checked: CheckedStore, tmp_path: Path) -> None:
    for _ in range(3):
        checked.burst(150)
    assert checked.runs
    shutil.copytree(tmp_path, tmp_path.with_name("killed"))
    first, checked.store = checked.store, LmdbTableStore(tmp_path.with_name("killed"), bounds=SMALL)
    first.close()
    checked.check()
    checked.burst(1)
    checked.check()


def test_close_does_not_wait_for_the_merge_backlog(
    checked: CheckedStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    checked.burst(150)
    with monkeypatch.context() as patch:
        patch.setattr(sweep_pace.SweepPace, "is_late", True)  # The backlog never ends.
        checked.burst(150, wait=False)
        closing_store = threading.Thread(target=checked.store.close, kwargs={"sweep": False})
        closing_store.start()
        eventually(lambda: not closing_store.is_alive(), what="the closed store")
    checked.store = LmdbTableStore(tmp_path, bounds=SMALL)
    checked.check()


def test_no_data_is_lost_if_merging_times_out_on_close(
    checked: CheckedStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "CLOSE_SECONDS", 0.0)
    for _ in range(3):
        checked.burst(150)
    checked.store.close()
    checked.store = LmdbTableStore(tmp_path, bounds=SMALL)
    assert checked.runs
    checked.check()


def test_empty_lmdb_databases_are_reused_after_compaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A table's own emptied runs must not count as databases of other tables."""
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))
    monkeypatch.setattr(limits, "TABLES", 2 * (len(("checkpoint", "a.one")) + 2 * SMALL.runs))
    checked = CheckedStore(tmp_path, SEED)
    with closing(checked.store):
        for _ in range(3):
            for _ in range(4):
                checked.burst(150)
            assert checked.runs
            wait_until_swept(checked, monkeypatch)
            checked.store.refresh()
            checked.check()


def test_sorted_runs_stay_within_the_lmdb_database_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The limit on LMDB databases holds for the runs of all tables together."""
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))
    monkeypatch.setattr(limits, "TABLES", 32)
    names = [f"a.t{number}" for number in range(8)]
    bounds = runs.RunBounds(
        burst_keys=1, burst_share=0, run_keys=1, runs=2, most_runs=5, rows_a_run=5, slice_keys=1, sample_keys=0
    )
    with closing(LmdbTableStore(tmp_path, bounds=bounds)) as store:
        answers: list[bool] = []

        # Eight tables compete for databases for their runs.
        for index in range(1, 30):
            changes = {name: {b"%d" % index: b"v"} for name in names}
            store.checkpoint(Unit(index, changes, b"anchor"), answers.append)
            eventually(lambda index=index: len(answers) == index or store.health != "ok", what="the unit")  # type: ignore[misc]
            assert store.health == "ok"
        assert len({run.partition("@")[0] for run in store._state.handles if "@" in run}) > 1

        # Enough databases remain for seven new tables.
        store.checkpoint(Unit(30, {f"b.t{number}": {b"k": b"v"} for number in range(7)}, b"anchor"), answers.append)
        eventually(lambda: len(answers) == 30, what="tables of others")


def test_store_compacts_itself_when_idle(checked: CheckedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "IDLE_SECONDS", 0.0)
    monkeypatch.setattr(sweep_pace, "MIN_KEYS_PER_SECOND", 20_000)
    for _ in range(5):
        checked.burst(150)
        checked.check()
    eventually(lambda: not checked.runs, what="the table at rest")
    checked.check()
    checked.store.refresh()
    checked.check()


def test_disjoint_sorted_runs_are_merged_in_evenly_sized_batches(tmp_path: Path) -> None:
    with lmdb.open(str(tmp_path), max_dbs=17, sync=False) as env, env.begin(write=True) as transaction:
        names = tuple(f"a.one@{number}" for number in range(16))
        handles = {name: env.open_db(name.encode(), txn=transaction) for name in ("a.one", *names)}
        for number, name in enumerate(names):
            runs.put_rows(transaction, handles[name], [(bytes([number, key]), b"+") for key in range(100)])
        left: runs.RunGeneration | None = runs.RunGeneration(1, names)
        slices = []
        while left is not None:
            left, moved = runs.sweep(transaction, handles, "a.one", left, 256)
            slices.append(moved)
        assert sum(slices) == transaction.stat(handles["a.one"])["entries"] == 1600
        assert all(200 < each < 300 for each in slices[:-2]), slices


def test_background_compaction_reuses_freed_pages(
    checked: CheckedStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sweep(*arguments: Any, **options: Any) -> int:
        checked.store.renew()  # as the tick thread does between two slices
        return real(*arguments, **options)

    # Put 800 rows of 500 bytes into runs.
    monkeypatch.setattr(runs, "is_scattered", lambda *_: True)
    for index in (2, 3):
        changes = {bytes([index]) + checked.rng.randbytes(8): bytes(500) for _ in range(400)}
        checked.store.checkpoint(Unit(index, {"a.one": dict(changes)}, b"anchor"), lambda _: None)
        checked.rows |= changes
    eventually(lambda: sum(checked.lengths()) == 800, what="both units")
    checked.store.refresh()

    # The sweep reuses the pages that it frees, so the file grows by less than half of that.
    before, real = (tmp_path / "data.mdb").stat().st_size, checked.store._sweep
    monkeypatch.setattr(checked.store, "_sweep", sweep)
    wait_until_swept(checked, monkeypatch)
    checked.store.close()
    assert (tmp_path / "data.mdb").stat().st_size - before < 800 * 500 / 2
    checked.store = LmdbTableStore(tmp_path)
    checked.check()


def test_partly_merged_runs_survive_a_process_crash(checked: CheckedStore, tmp_path: Path) -> None:
    for _ in range(3):
        checked.burst(150)

    # Merge only a part of the runs.
    rows = sum(checked.lengths())
    assert checked.store._sweep("a.one", 64)
    assert checked.store._sweep("a.one", 64, drain=True)
    assert sum(checked.lengths()) < rows

    # A copy of the open file is what a crash would leave.
    (tmp_path / "copy").mkdir()
    shutil.copy(tmp_path / "data.mdb", tmp_path / "copy")
    checked.store.close()
    checked.store = LmdbTableStore(tmp_path / "copy", bounds=SMALL)
    checked.check()
    checked.burst(150)
    checked.check()


def test_renewing_a_read_transaction_does_not_expose_newer_writes(checked: CheckedStore) -> None:
    checked.burst(150)
    before = sorted(checked.rows.items())
    checked.burst(150, wait=False)
    eventually(lambda: checked.store._state.generations and sum(checked.lengths()) > 300, what="the unit")
    assert checked.store._sweep("a.one", 8)
    checked.store.renew()
    assert checked.store.scan("a.one", limit=10**6) == before


def test_small_writes_do_not_postpone_idle_merging(checked: CheckedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """A small write does not count as a burst, although it goes into the run."""
    monkeypatch.setattr(tables, "IDLE_SECONDS", 0.2)
    monkeypatch.setattr(sweep_pace, "MIN_KEYS_PER_SECOND", 20_000)
    checked.burst(200)

    def moved() -> bool:
        checked.burst(4)
        return not checked.runs

    eventually(moved, what="the table at rest")
    checked.check()


def test_open_snapshot_is_unaffected_by_compaction(checked: CheckedStore) -> None:
    checked.burst(150)
    assert checked.runs
    before, keys = sorted(checked.rows.items()), sorted(checked.rows)
    snapshot = checked.store.snapshot()

    # Without a refresh, the view and the snapshot keep their rows through many sweeps.
    for _ in range(30):
        checked.burst(150, wait=False)
    eventually(lambda: checked.store._queue.empty(), what="all units")
    assert checked.store.scan("a.one", limit=10**6) == before
    assert [checked.store.get("a.one", key) for key in keys] == [value for _, value in before]
    assert snapshot is not None
    assert [row for _, rows in snapshot.chunks for row in rows] == before

    # This write refreshes the view.
    checked.burst(1)
    checked.check()


@pytest.mark.slow
def test_snapshot_never_mixes_two_checkpoints(checked: CheckedStore) -> None:
    """Every unit writes its index at one key, so a snapshot of index n has n there."""
    over = threading.Event()
    wrong: list[object] = []
    taken = 0

    def read_snapshots() -> None:
        nonlocal taken
        while not over.is_set():
            snapshot = checked.store.snapshot()
            assert snapshot is not None
            with closing(snapshot.chunks) as chunks:
                rows = dict(row for _, rows in chunks for row in rows)
            if rows.get(b"!") not in (None, b"%d" % snapshot.index):
                wrong.append((snapshot.index, rows.get(b"!")))
            taken += 1

    reader = threading.Thread(target=read_snapshots)
    reader.start()
    try:
        for _ in range(60):
            index = checked.index + 1
            answers: list[bool] = []
            changes: dict[bytes, bytes | None] = {checked.rng.randbytes(8): b"" for _ in range(120)}
            changes[b"!"] = b"%d" % index
            checked.index = index
            checked.rows.update((key, value) for key, value in changes.items() if value is not None)
            checked.store.checkpoint(Unit(index, {"a.one": changes}, b"anchor"), answers.append)
            eventually(lambda answers=answers: answers == [True], what="the unit")  # type: ignore[misc]
            checked.store.refresh()
            assert checked.store.get("a.one", b"!") == b"%d" % index
        eventually(lambda: taken > 2, what="snapshots")
    finally:
        over.set()
        reader.join()
    assert wrong == []
    checked.check()


def test_reads_stay_correct_when_a_sorted_run_is_concurrently_recreated(
    checked: CheckedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Runs are swept and created again between reading the published state and beginning the transaction."""
    monkeypatch.setattr(runs, "time", SimpleNamespace(time=lambda: 1))  # Both get the same number.
    checked.burst(150)
    before, read = checked.store._state, checked.store._env.read

    def late() -> object:
        monkeypatch.setattr(checked.store._env, "read", read)
        wait_until_swept(checked, monkeypatch)
        checked.burst(150, wait=False)
        eventually(lambda: checked.runs, what="the burst")
        return read()

    monkeypatch.setattr(checked.store._env, "read", late)
    checked.store.refresh()
    assert checked.store._state.row == before.row
    assert checked.store._state.generations is not before.generations
    checked.check()


@pytest.mark.parametrize(
    "row",
    [b"\xc1", b"\x01", b"\x81\xa5a.one\x91\x92\x01\x91\x07", b"\x81\xa5a.one\x05"],
    ids="no-msgpack number run type".split(),
)
def test_invalid_run_metadata_is_reported_as_corruption(tmp_path: Path, row: bytes) -> None:
    CheckedStore(tmp_path, 7).store.close()
    with lmdb.open(str(tmp_path), max_dbs=600) as env, env.begin(write=True) as transaction:
        transaction.put(b"runs", row, db=env.open_db(b"checkpoint", txn=transaction))
    with pytest.raises(StorageFailed, match="runs"):
        LmdbTableStore(tmp_path)


@pytest.mark.parametrize(
    ("rows", "keys", "unit_keys", "is_burst"),
    [
        (100_000, 512, 2_048, True),
        (100_000, 512, 512, False),
        (100_000, 30, 100, False),
        (1_000, 4_000, 4_000, False),
        (11_000_000, 30, 100, True),
        (11_000_000, 1, 8_000, False),
    ],
)
def test_write_burst_detection_depends_on_table_size(rows, keys, unit_keys, is_burst) -> None:
    assert runs.DEFAULT.is_burst(rows, keys, unit_keys) == is_burst


def test_sequential_writes_go_directly_to_the_main_table(checked: CheckedStore) -> None:
    taken = dict.fromkeys(sorted(checked.rows)[:100])
    added = {b"\xf0 job %03d" % number: b"" for number in range(100)}
    answers: list[bool] = []
    checked.store.checkpoint(Unit(2, {"a.one": taken | added}, b"anchor"), answers.append)
    assert eventually(lambda: answers) == [True]
    assert not checked.runs


@pytest.mark.parametrize("days", [1.1, -1.1])
def test_reopened_store_merges_sorted_runs_after_a_day(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, days: float
) -> None:
    bounds = replace(SMALL, large_rows=500)
    checked = CheckedStore(tmp_path, SEED, bounds)
    checked.burst(20)
    checked.store.close()
    checked.store = LmdbTableStore(tmp_path, bounds=bounds)
    with closing(checked.store):
        assert not runs.is_due(checked.store._state.generations["a.one"])
        monkeypatch.setattr(runs, "time", SimpleNamespace(time=lambda: time.time() + days * 86_400))
        checked.store.renew()
        eventually(lambda: not checked.runs)
        checked.check()


@pytest.mark.parametrize("fault", [None, "missing", "empty", "swapped", "run changed by an older release"])
def test_startup_does_not_scan_sorted_runs_whose_keys_are_cached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str | None
) -> None:
    monkeypatch.setattr(key_files, "WRITE_INTERVAL", 0.0)
    bounds = replace(SMALL, runs=9, large_rows=500)

    # Create three runs, of which the first two get key files.
    checked = CheckedStore(tmp_path, SEED, bounds)
    for _ in range(3):
        checked.burst(200)
    first = tmp_path / "a.one@0.keys"
    second = tmp_path / "a.one@1.keys"
    eventually(second.exists)
    checked.store.close()

    # Invalidate the first key file.
    if fault == "missing":
        first.unlink()
    elif fault == "empty":
        first.write_bytes(b"")
    elif fault == "swapped":
        shutil.copy(second, first)
    elif fault:
        with lmdb.open(str(tmp_path), max_dbs=600) as env, env.begin(env.open_db(b"a.one@0"), write=True) as run:
            run.put(b"other", b"+row")
        checked.rows[b"other"] = b"row"

    # Reopen the store, and record which runs it reads.
    read = []
    read_run = key_files._read_run
    monkeypatch.setattr(key_files, "_read_run", lambda *given: read.append(given[-1]) or read_run(*given))
    checked.store = LmdbTableStore(tmp_path, bounds=bounds)
    with closing(checked.store):
        assert read == (["a.one@0", "a.one@2"] if fault else ["a.one@2"])
        assert {key: checked.store.get("a.one", key) for key in checked.rows} == checked.rows

        # The key files are deleted with their runs.
        checked.store.renew()
        wait_until_swept(checked, monkeypatch)
        eventually(lambda: not list(tmp_path.glob("*.keys")))


def test_paged_scans_are_correct_from_any_start_key(checked: CheckedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.storage.view.PAGING_TABLE_ROWS", 500)
    monkeypatch.setattr("raftcluster.storage.view.PAGING_ROWS", 1)
    checked.burst(200)
    checked.burst(200)
    rows = sorted(checked.rows.items())
    position = 0
    for _ in range(1_000):
        limit = checked.rng.randint(1, 40)
        start = rows[position][0] + checked.rng.choice((b"", b"\0", b"\1"))
        assert checked.store.scan("a.one", start, None, limit) == [row for row in rows if row[0] >= start][:limit]
        position = (position + checked.rng.choice((limit - 1, limit, limit + 1, limit // 2, -1))) % len(rows)


def test_scans_do_not_reread_rows_deleted_from_the_start_of_a_table(
    checked: CheckedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "SAMPLE_INTERVAL", 0.0)
    store = checked.store
    checked.burst(100)
    last_burst_at = store._last_burst_at["a.one"]

    # Delete the first 200 rows, as the consumer of a queue does. That does not count as a burst.
    rows = sorted(checked.rows.items())
    answers: list[bool] = []
    store.checkpoint(Unit(9, {"a.one": {key: None for key, _ in rows[:200]}}, b"anchor"), answers.append)
    eventually(lambda: answers)
    assert store._last_burst_at["a.one"] == last_burst_at

    store.refresh()
    assert store.scan("a.one", limit=1) == [rows[200]]

    # The second scan starts directly at the first live row.
    starts = set()
    rows_from = runs.rows_from
    monkeypatch.setattr(runs, "rows_from", lambda *given, **named: starts.add(given[2]) or rows_from(*given, **named))
    assert store.scan("a.one", limit=2) == rows[200:202]
    assert starts == {rows[200][0]}
