"""A file that is overwritten in place only when no crash can tear one of its parts."""

from pathlib import Path

import pytest

from raftcluster.errors import StorageRefusal
from raftcluster.storage.sector_file import SectorFile
from raftcluster.storage.segment import SECTOR

FULL = b"x" * (SECTOR - 1)
LONG = b"x" * SECTOR


@pytest.mark.parametrize(
    ("old", "new", "is_in_place"),
    [
        pytest.param([b"a", b"b"], [b"longer", FULL], True, id="parts that fit into their sectors"),
        pytest.param([LONG, b"b"], [LONG, b"c"], True, id="a long part that stays"),
        pytest.param([LONG, b"b"], [LONG.upper(), b"b"], False, id="a long part that changes"),
        pytest.param([FULL, b"b"], [LONG, b"b"], False, id="a part that outgrows its sector"),
        pytest.param([LONG, b"b"], [b"a", b"b"], False, id="a part that shrinks"),
        pytest.param([b"a"], [b"a", b"b"], False, id="one part more"),
    ],
)
def test_only_single_sector_changes_are_written_in_place(
    tmp_path: Path, old: list[bytes], new: list[bytes], is_in_place: bool
) -> None:
    path = tmp_path / "file"
    file = SectorFile(path)
    file.write(old)
    inode = path.stat().st_ino
    file.write(new)
    assert path.read_bytes().split() == new
    assert (path.stat().st_ino == inode) == is_in_place


def test_file_is_recreated_after_a_failed_write(tmp_path: Path) -> None:
    path = tmp_path / "file"
    file = SectorFile(path)
    file.write([b"a"])
    path.unlink()
    with pytest.raises(StorageRefusal):
        file.write([b"b"])
    file.write([b"c"])
    assert path.read_bytes().split() == [b"c"]
