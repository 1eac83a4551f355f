"""A file that LMDB has left short is healthy, and one that lacks a page in use is not."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from raftcluster.errors import StorageFailed
from raftcluster.internal.limits import MIB
from raftcluster.storage.environment import DATA, Environment, peek
from raftcluster.storage.truncation import is_truncated


@pytest.mark.parametrize("held_commits", [0, 300])
def test_a_file_that_ends_with_unwritten_pages_is_healthy(tmp_path: Path, held_commits: int) -> None:
    """A reader that stays for many commits gives the list of free pages several levels."""
    random = Random(1)
    short_files = 0
    with closing(Environment(tmp_path, 256 * MIB)) as environment:
        rows = environment.database("rows")
        with environment.reading():
            for number in range(held_commits):
                with environment.write() as transaction:
                    transaction.put(b"count", b"%d" % number, db=rows)
        for number in range(1, 30):
            keys = [random.randbytes(8) for _ in range(150 * number)]
            with environment.write() as transaction:
                for key in keys:
                    transaction.put(key, bytes(1500), db=rows)
                for key in keys[number % 3 :]:
                    transaction.delete(key, db=rows)
            short_files += (tmp_path / DATA).stat().st_size < environment.usage().file_bytes
            assert is_truncated(tmp_path / DATA) is False
    assert short_files


def test_a_file_that_is_cut_anywhere_is_refused_and_left_as_it_is(tmp_path: Path) -> None:
    with closing(Environment(tmp_path, MIB)) as environment, environment.write() as transaction:
        transaction.put(b"key", bytes(50_000), db=environment.database("rows", transaction))
    assert peek(tmp_path, "rows", [b"key", b"absent"]) == {b"key": bytes(50_000)}
    for length in range((tmp_path / DATA).stat().st_size - 1024, 0, -1024):
        os.truncate(tmp_path / DATA, length)
        with pytest.raises(StorageFailed, match="is corrupt"):
            peek(tmp_path, "rows", [b"key"])
        assert (tmp_path / DATA).stat().st_size == length
