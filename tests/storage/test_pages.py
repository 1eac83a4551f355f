"""An LMDB file may end before its unwritten pages. It is corrupt if a page in use is missing or damaged."""

import os
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from raftcluster.errors import StorageFailed
from raftcluster.internal.limits import MIB
from raftcluster.storage.environment import DATA, Environment, peek
from raftcluster.storage.pages import find_damage, is_truncated
from tests.support.helpers import SEED

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("held_commits", [0, 300])
def test_unwritten_trailing_pages_are_not_reported_as_corruption(tmp_path: Path, held_commits: int) -> None:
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
            assert find_damage(tmp_path / DATA, "rows") == ""
    assert short_files


def test_truncated_file_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    with closing(Environment(tmp_path, MIB)) as environment, environment.write() as transaction:
        transaction.put(b"key", bytes(50_000), db=environment.database("rows", transaction))
    assert peek(tmp_path, "rows", [b"key", b"absent"]) == {b"key": bytes(50_000)}
    for length in range((tmp_path / DATA).stat().st_size - 1024, 0, -1024):
        os.truncate(tmp_path / DATA, length)
        with pytest.raises(StorageFailed, match="is corrupt"):
            peek(tmp_path, "rows", [b"key"])
        assert (tmp_path / DATA).stat().st_size == length


def write_checkpoint(path: Path) -> bytes:
    """Return the content of a new file whose list of databases has two levels."""
    with closing(Environment(path, 16 * MIB)) as environment, environment.write() as transaction:
        for number in range(80):
            environment.database(f"table {number}", transaction)
        checkpoint = environment.database("checkpoint", transaction)
        transaction.put(b"anchor", bytes(9_000), db=checkpoint)
        transaction.put(b"log", bytes(8), db=checkpoint)
    return (path / DATA).read_bytes()


def test_corrupt_root_page_is_detected_before_lmdb_reads_it(tmp_path: Path) -> None:
    content = bytearray(write_checkpoint(tmp_path))
    page_bytes = int.from_bytes(content[40:44], "little")
    root = int.from_bytes(content[page_bytes + 128 : page_bytes + 136], "little")
    content[root * page_bytes + 16 : (root + 1) * page_bytes] = b"\xfe" * (page_bytes - 16)
    (tmp_path / DATA).write_bytes(content)
    with pytest.raises(StorageFailed, match="is damaged: a record does not fit into its page"):
        peek(tmp_path, "checkpoint", [b"anchor"])


def test_random_corruption_never_crashes_the_process(tmp_path: Path) -> None:
    """Without `find_damage`, this kills the process under the oldest py-lmdb, which the nightly run uses."""
    random = Random(SEED)
    intact = write_checkpoint(tmp_path)
    page_bytes = int.from_bytes(intact[40:44], "little")
    refusals = 0
    for _ in range(500):
        content = bytearray(intact)
        start = random.randrange(0, len(content), page_bytes)
        places = random.choice([range(24), range(160), range(page_bytes - 400, page_bytes)])
        for place in random.sample(places, random.choice([1, 3, 20])):
            content[start + place] = random.randrange(256)
        (tmp_path / DATA).write_bytes(content)
        try:
            peek(tmp_path, "checkpoint", [b"anchor", b"log"])
        except StorageFailed:
            refusals += 1
    assert refusals
