"""The LMDB store beyond the contract of `TableStore`: external readers, new tables, and resource limits."""

import errno
import os
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import StorageFailed
from raftcluster.internal import limits
from raftcluster.storage.ports import Unit
from raftcluster.storage.tables import LmdbTableStore
from tests.support.digests import digest
from tests.support.helpers import eventually

READERS = "sum(line.split()[-1].isdecimal() for line in env.readers().splitlines()[1:])"


def eval_in_other_process(path: Path, expression: str) -> str:
    """Evaluate `expression` in another process, which opens the store as `env` with plain py-lmdb."""
    code = f"import lmdb, sys; env = lmdb.open(sys.argv[1], max_dbs=99, readonly=True); print({expression})"
    return subprocess.run(
        [sys.executable, "-c", code, str(path)], check=True, capture_output=True, text=True
    ).stdout.strip()


def write_unit(store: LmdbTableStore, unit: Unit) -> None:
    answers: list[bool] = []
    store.checkpoint(unit, answers.append)
    eventually(lambda: answers == [True], what="the unit")
    store.refresh()


def test_external_lmdb_client_can_read_the_tables_while_the_store_is_open(tmp_path: Path) -> None:
    store = LmdbTableStore(tmp_path)
    write_unit(store, Unit(258, {"config.entries": {b"antispam/threshold": b"5"}}, b"anchor"))
    assert (
        eval_in_other_process(
            tmp_path, "(lambda db: env.begin(db).get(b'antispam/threshold'))(env.open_db(b'config.entries'))"
        )
        == "b'5'"
    )
    assert eval_in_other_process(
        tmp_path, "(lambda db: list(env.begin(db).cursor()))(env.open_db(b'checkpoint'))"
    ) == str([(b"anchor", b"anchor"), (b"index", (258).to_bytes(8))])
    store.close()
    assert (
        eval_in_other_process(tmp_path, "(lambda db: list(env.begin(db).cursor()))(env.open_db(b'config.entries'))")
        == "[(b'antispam/threshold', b'5')]"
    )
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


@pytest.mark.slow
def test_checkpoint_creates_new_tables_atomically(tmp_path: Path) -> None:
    """Every unit makes a table, so a snapshot of index n must hold n tables.

    That also holds for a snapshot that is taken between a commit and its publishing.
    """
    store = LmdbTableStore(tmp_path)
    count = 120
    finished = threading.Event()
    seen: list[tuple[int, int]] = []

    def read_snapshots() -> None:
        while not finished.is_set():
            snapshot = store.snapshot()
            if snapshot is not None:
                with closing(snapshot.chunks) as chunks:
                    seen.append((snapshot.index, len(list(chunks))))

    reader = threading.Thread(target=read_snapshots)
    reader.start()
    answers: list[bool] = []
    for last in range(10, count + 1, 10):  # All of them at once might be written before the first read.
        for index in range(last - 9, last + 1):
            store.checkpoint(Unit(index, {f"m.t{index}": {b"k": b"v"}}, b""), answers.append)
        is_written = False
        while not is_written:
            is_written = len(answers) == last
            store.refresh()
            reached = store.anchor()
            if reached is not None:
                tables = sum(store.get(f"m.t{number}", b"k") == b"v" for number in range(1, count + 1))
                seen.append((reached[0], tables))
    finished.set()
    reader.join()
    store.close()
    assert len(seen) > 5
    assert all(index == tables for index, tables in seen)


@pytest.mark.slow
def test_snapshot_releases_its_lmdb_reader_when_closed_or_fully_read(tmp_path: Path) -> None:
    store = LmdbTableStore(tmp_path)
    write_unit(store, Unit(1, {"a.one": {b"k": b"v"}, "b.one": {b"k": b"v"}}, b""))
    assert eval_in_other_process(tmp_path, READERS) == "1", "the view"
    snapshots = [store.snapshot() for _ in range(3)]
    assert eval_in_other_process(tmp_path, READERS) == "4"
    started, finished, untouched = (snapshot.chunks for snapshot in snapshots if snapshot is not None)
    next(started)
    list(finished)
    assert eval_in_other_process(tmp_path, READERS) == "3"
    started.close()
    untouched.close()
    del snapshots, started, finished, untouched
    assert eval_in_other_process(tmp_path, READERS) == "1"
    store.close()


def test_writes_that_exceed_the_lmdb_map_size_leave_the_tables_unchanged(tmp_path: Path) -> None:
    store = LmdbTableStore(tmp_path, map_bytes=limits.MIB)
    health: list[str] = []
    store.on_health = lambda what, reason: health.append(what)
    write_unit(store, Unit(1, {"a.one": {b"k": b"v" * 300_000}}, b""))
    before = digest_of(store)

    # A snapshot that does not fit is refused, and changes nothing. A smaller one is installed.
    answers: list[bool] = []
    store.install(9, b"", [("a.one", [(b"%03d" % number, b"v" * 5000) for number in range(300)])], answers.append)
    eventually(lambda: health == ["full", "ok"], what="health")
    assert answers == [False]
    assert digest_of(store) == before
    store.install(9, b"", [("a.one", [(b"k", b"v")])], answers.append)
    eventually(lambda: answers == [False, True], what="the install that fits")

    # A checkpoint that does not fit waits, and a later one does not overtake it.
    store.checkpoint(Unit(10, {"a.one": {b"%03d" % number: b"v" * 5000 for number in range(300)}}, b""), answers.append)
    store.checkpoint(Unit(11, {"a.one": {b"small": b""}}, b""), answers.append)
    eventually(lambda: health == ["full", "ok", "full"], what="health")
    store.refresh()
    assert store.scan("a.one") == [(b"k", b"v")]
    assert store.anchor() == (9, b"")
    store.close()
    assert answers == [False, True]

    # With a larger map, the same checkpoint succeeds.
    store = LmdbTableStore(tmp_path, map_bytes=8 * limits.MIB)
    assert store.anchor() == (9, b"")
    write_unit(store, Unit(10, {"a.one": {b"%03d" % number: b"v" * 5000 for number in range(300)}}, b""))
    store.close()


def test_store_stays_usable_after_rejecting_a_snapshot_with_too_many_tables(tmp_path: Path) -> None:
    store = LmdbTableStore(tmp_path)
    write_unit(store, Unit(1, {"a.one": {b"k": b"v"}}, b""))
    answers: list[bool] = []
    chunks = [(f"m.t{number}", [(b"k", b"v")]) for number in range(limits.TABLES)]
    store.install(9, b"", chunks, answers.append)
    eventually(lambda: answers == [False], what="the install")
    assert store.health == "ok"
    write_unit(store, Unit(2, {"a.two": {b"k": b"v"}}, b""))
    assert store.get("a.one", b"k") == store.get("a.two", b"k") == b"v"
    store.close()


def test_callback_exception_is_logged_and_marks_the_store_as_failed(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = LmdbTableStore(tmp_path)
    health: list[str] = []
    store.on_health = lambda what, reason: health.append(reason)

    def raising(result: bool) -> None:
        raise ZeroDivisionError("ours")

    store.checkpoint(Unit(1, {}, b""), raising)
    eventually(lambda: health, what="health")
    assert "ZeroDivisionError" in health[0]
    assert store.health == "failed"
    assert "checkpoint thread stopped" in caplog.text
    store.close()


@pytest.mark.parametrize("percent", [30, 60, 90])
def test_truncated_file_raises_an_error_instead_of_crashing(tmp_path: Path, percent: int) -> None:
    store = LmdbTableStore(tmp_path)
    write_unit(store, Unit(1, {"a.one": {b"%05d" % number: b"v" * 200 for number in range(5000)}}, b""))
    store.close()
    size = (tmp_path / "data.mdb").stat().st_size
    with (tmp_path / "data.mdb").open("r+b") as file:
        file.truncate(size * percent // 100 // 4096 * 4096)
    with pytest.raises(StorageFailed, match="is corrupt"):
        read_all(tmp_path)


def read_all(path: Path) -> None:
    store = LmdbTableStore(path)
    try:
        digest_of(store)
        for number in range(5000):
            store.get("a.one", b"%05d" % number)
        store.scan("a.one", limit=5000)
    finally:
        store.close()


def digest_of(store: LmdbTableStore) -> dict[str, str]:
    snapshot = store.snapshot()
    assert snapshot is not None
    return digest(snapshot)


def test_checkpoint_records_the_durable_length_of_the_log(tmp_path: Path) -> None:
    """A store that is opened without a log keeps the recorded length, even when it installs a snapshot."""
    frames = 258
    store = LmdbTableStore(tmp_path, log=lambda: frames)
    assert store.log() == 0
    write_unit(store, Unit(1, {"a.one": {b"k": b"v"}}, b""))
    frames = 259
    assert store.log() == 258
    row = eval_in_other_process(tmp_path, "(lambda db: env.begin(db).get(b'log'))(env.open_db(b'checkpoint'))")
    assert row == str((258).to_bytes(8))
    store.close()
    store = LmdbTableStore(tmp_path)
    write_unit(store, Unit(2, {"a.one": {b"k": b"w"}}, b""))
    answers: list[bool] = []
    store.install(9, b"", [("a.one", [(b"k", b"x")])], answers.append)
    eventually(lambda: answers == [True], what="the snapshot")
    store.refresh()
    assert store.get("a.one", b"k") == b"x"
    assert store.log() == 258
    store.close()


def test_store_fails_to_open_if_its_data_file_is_a_fifo(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "data.mdb")
    with pytest.raises(StorageFailed, match="not a regular file"):
        LmdbTableStore(tmp_path)


def test_stat_error_on_the_data_file_raises_storage_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    LmdbTableStore(tmp_path).close()
    with monkeypatch.context() as patched:
        stat: Any = os.stat

        def refused(path: Any, **others: Any) -> Any:
            if Path(str(path)).name == "data.mdb":
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return stat(path, **others)

        patched.setattr(os, "stat", refused)
        with pytest.raises(StorageFailed):
            LmdbTableStore(tmp_path)
