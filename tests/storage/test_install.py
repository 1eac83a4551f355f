"""The effects of installing a snapshot on memory and on concurrent readers."""

import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftcluster.errors import Unavailable
from raftcluster.internal.system import malloc
from raftcluster.storage.ports import Row, Unit
from raftcluster.storage.tables import LmdbTableStore
from tests.storage.snapshot_chunks import ROW_BYTES, chunks
from tests.support.helpers import eventually

MEMORY = """
import queue, re, sys
from pathlib import Path
from raftcluster.internal.system import malloc
from raftcluster.storage.tables import LmdbTableStore
from tests.storage.snapshot_chunks import chunks
def held():
    return int(re.search(r"^Anonymous: +([0-9]+) kB$", open("/proc/self/smaps_rollup").read(), re.MULTILINE)[1])
malloc.lean()
store = LmdbTableStore(Path(sys.argv[1]))
before = held()
def watched():
    yield from chunks(400_000)
    print(held() - before)
for index in (1, 2):
    done = queue.SimpleQueue()
    store.install(index, b"anchor", watched(), done.put)
    assert done.get()
    store.refresh()
    malloc.trim()
    print(held() - before)
store.close()
"""


def install_snapshot(store: LmdbTableStore, index: int, rows: int, value: bytes = bytes(ROW_BYTES)) -> None:
    answers: list[bool] = []
    store.install(index, b"anchor", chunks(rows, value), answers.append)
    eventually(lambda: answers == [True], what="the install")
    store.refresh()


@pytest.mark.slow
def test_snapshot_install_uses_bounded_memory(tmp_path: Path) -> None:
    """LMDB keeps a page in memory for each page that its largest transaction has changed."""
    command = [sys.executable, "-c", MEMORY, str(tmp_path)]
    samples = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.split()
    # The arena of the writing thread may keep its spare bytes, which `malloc.trim` does not return.
    allowed = malloc.SPARE_BYTES + 200_000 * ROW_BYTES // 4
    assert all(int(kib) * 1024 < allowed for kib in samples), samples


def test_repeated_snapshot_installs_do_not_grow_the_files(tmp_path: Path) -> None:
    sizes = set()
    with closing(LmdbTableStore(tmp_path)) as store:
        for index in (1, 2, 3):
            install_snapshot(store, index, 20_000)
            sizes.add(sum(file.stat().st_size for file in tmp_path.iterdir()))
    assert len(sizes) == 1


def test_crash_during_install_keeps_the_old_tables_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    def until_the_crash() -> Iterator[tuple[str, list[Row]]]:
        yield from chunks(20_000, b"new")
        shutil.copytree(tmp_path / "running", tmp_path / "crashed")

    with closing(LmdbTableStore(tmp_path / "running")) as store:
        install_snapshot(store, 1, 1_000, b"old")
        store.install(2, b"anchor", until_the_crash(), lambda is_installed: None)
    with closing(LmdbTableStore(tmp_path / "crashed")) as store:
        assert store.get("a.one", bytes(16)) == b"old"
    assert {file.name for file in (tmp_path / "crashed").iterdir()} == {"data.mdb", "lock.mdb"}


def test_snapshot_size_estimate_is_not_skewed_by_a_large_row(tmp_path: Path) -> None:
    with closing(LmdbTableStore(tmp_path)) as store:
        answers: list[bool] = []
        store.install(1, b"anchor", [("a.one", [(b"\0", bytes(500_000))]), *chunks(10_000)], answers.append)
        eventually(lambda: answers == [True])
        assert store.estimate_snapshot_bytes() == pytest.approx(500_000 + 10_000 * (16 + ROW_BYTES), rel=0.2)


def test_snapshot_reader_fails_when_a_new_snapshot_is_installed(tmp_path: Path) -> None:
    with closing(LmdbTableStore(tmp_path)) as store:
        install_snapshot(store, 1, 10_000)
        begun = store.snapshot()
        untouched = store.snapshot()
        assert begun is not None
        assert untouched is not None
        next(begun.chunks)
        install_snapshot(store, 2, 10_000, b"other")
        for snapshot in (begun, untouched):
            with pytest.raises(Unavailable, match="a snapshot has replaced the tables"):
                list(snapshot.chunks)
        after = store.snapshot()
        assert after is not None
        assert after.index == 2
        assert {value for _, rows in after.chunks for _, value in rows} == {b"other"}


@pytest.mark.slow
def test_reads_and_writes_stay_consistent_across_snapshot_installs(tmp_path: Path) -> None:
    """An install replaces the LMDB environment, so writers and readers must switch to the new handles."""
    ending, problems = threading.Event(), []

    def read(store: LmdbTableStore) -> None:
        while not ending.is_set():
            snapshot = store.snapshot()
            assert snapshot is not None
            try:
                found = {key: value for _, rows in snapshot.chunks for key, value in rows}
            except Unavailable:
                continue
            if len(found) != 20_000 + 3_000 * (snapshot.index % 10):
                problems.append((snapshot.index, len(found)))

    with closing(LmdbTableStore(tmp_path)) as store:
        # Two threads keep checking that each snapshot has the number of rows that its index implies.
        install_snapshot(store, 10, 20_000)
        readers = [threading.Thread(target=read, args=(store,)) for _ in range(2)]
        for reader in readers:
            reader.start()

        # Alternate installs with checkpoints that are large enough to create runs.
        for index in range(20, 120, 10):
            install_snapshot(store, index, 20_000)
            answers: list[bool] = []
            for more in range(1, 4):
                changes: dict[bytes, bytes | None] = {b"%d %d" % (more, at): b"x" for at in range(3_000)}
                store.checkpoint(Unit(index + more, {"a.one": changes}, b"anchor"), answers.append)
                store.refresh()
            eventually(lambda answers=answers: answers == [True] * 3, what="the units")  # type: ignore[misc]
            store.refresh()
            assert store.get("a.one", b"3 2999") == b"x"
            assert store.get("a.one", bytes(16)) == bytes(ROW_BYTES)
        ending.set()
        for reader in readers:
            reader.join()
    assert problems == []
