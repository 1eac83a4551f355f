"""Writes to the tables of a stopped node."""

import threading
from pathlib import Path

import pytest

from raftcluster.errors import RaftclusterError, StorageFailed
from raftcluster.lifecycle.backup.offline import wait_for_write
from raftcluster.storage.ports import Unit
from raftcluster.storage.tables import LmdbTableStore
from tests.support.helpers import eventually


def test_write_after_a_storage_failure_raises_storage_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The writer thread has already ended, so it cannot report the failure again."""

    def fails(unit: Unit) -> bool:
        raise StorageFailed("the disk has failed")

    results: list[RaftclusterError | bool] = []
    store = LmdbTableStore(tmp_path / "tables")
    monkeypatch.setattr(store, "_write", fails)
    store.checkpoint(Unit(1, {}, b"anchor"), results.append)
    eventually(lambda: store.health == "failed", what="the tables have failed")

    def write() -> None:
        try:
            results.append(wait_for_write(store, lambda done: store.checkpoint(Unit(2, {}, b"anchor"), done)))
        except RaftclusterError as error:
            results.append(error)

    threading.Thread(target=write, daemon=True).start()
    eventually(lambda: results, what="the write has ended")
    assert isinstance(results[0], StorageFailed)
    store.close()
