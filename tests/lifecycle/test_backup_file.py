"""The backup file: any damage is detected, and no file is overwritten."""

import os
import stat
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from raftcluster.codec import pack
from raftcluster.consensus.recovery import Anchor
from raftcluster.errors import BackupDamaged, BackupForeign, MissingPrivilege, Refusal, StorageFull
from raftcluster.internal import limits
from raftcluster.lifecycle.backup.file import MAGIC, BackupHeader, BackupReader, Summary, pieces, save, verify
from raftcluster.storage.ports import Chunk, Snapshot

ROWS = {
    "config.values": [(b"a", b"1"), (b"b", b"2" * 100)],
    "greylist.records": [(b"%03d" % n, b"r") for n in range(9)],
}


def header(index: int = 7) -> BackupHeader:
    anchor = Anchor(index, 3, b"\x01", 2, ("n1",), 1_000).encode()
    return BackupHeader(
        "c1", "mail", "mta/1.0", "standalone", False, "mx1", {"config": 1}, index, anchor, 1_700_000_000
    )


def snapshot(rows: dict[str, list[tuple[bytes, bytes]]], size: int = 1_000) -> Snapshot:
    def chunks() -> Generator[Chunk]:
        for table, found in rows.items():
            for start in range(0, len(found), size):
                yield table, found[start : start + size]

    return Snapshot(7, header().anchor, {table: len(found) for table, found in rows.items()}, chunks())


def content() -> bytes:
    return b"".join(pieces(header(), snapshot(ROWS, 4)))


@pytest.fixture
def file(tmp_path: Path) -> Path:
    save(tmp_path / "backup", [content()])
    return tmp_path / "backup"


def write_variant(file: Path, data: bytes) -> Path:
    other = file.with_name("changed")
    other.write_bytes(data)
    return other


def verify_refusal(path: Path) -> Refusal:
    with pytest.raises(Refusal) as caught:
        verify(path)
    assert isinstance(caught.value, BackupDamaged | BackupForeign)
    assert str(path) not in caught.value.message
    assert str(path) in caught.value.remedy
    return caught.value


def test_backup_file_round_trips(file: Path) -> None:
    found: Summary = verify(file)
    assert (found.cluster, found.node, found.index, found.term, found.cluster_time_ms) == ("mail", "mx1", 7, 3, 1_000)
    assert found.rows == {"config.values": 2, "greylist.records": 9}
    assert found.bytes == file.stat().st_size
    with BackupReader(file) as reader:
        read: dict[str, list[tuple[bytes, bytes]]] = {}
        for table, rows in reader.chunks():
            read.setdefault(table, []).extend(rows)
        assert read == ROWS
        assert reader.sum.hex() == found.sha256
    assert verify(file) == found


def test_backup_is_written_in_chunks_to_a_private_file(file: Path) -> None:
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    rows = {"machine.rows": [(b"k", b"x" * (3 * limits.SNAPSHOT_CHUNK_BYTES))]}
    made = list(pieces(header(), snapshot(rows)))
    assert max(map(len, made)) <= limits.SNAPSHOT_CHUNK_BYTES
    large = file.with_name("large")
    save(large, made)
    assert verify(large).rows == {"machine.rows": 1}


@pytest.mark.slow
def test_truncation_at_any_byte_is_detected(file: Path) -> None:
    whole = file.read_bytes()
    for length in range(len(whole)):
        assert isinstance(verify_refusal(write_variant(file, whole[:length])), BackupDamaged), length


@pytest.mark.slow
def test_bit_flip_in_any_byte_is_detected(file: Path) -> None:
    whole = file.read_bytes()
    for position in range(len(whole)):
        data = bytearray(whole)
        data[position] ^= 1 << position % 8
        verify_refusal(write_variant(file, bytes(data)))


def test_missing_duplicated_and_reordered_blocks_are_detected(file: Path) -> None:
    whole = file.read_bytes()
    blocks, at = [], len(MAGIC)
    while at < len(whole):
        end = at + 36 + int.from_bytes(whole[at : at + 4], "big")
        blocks.append(whole[at:end])
        at = end
    assert len(blocks) == 6
    for number in range(1, len(blocks)):
        for other in (
            [*blocks[:number], *blocks[number + 1 :]],
            [*blocks[:number], blocks[number], *blocks[number:]],
            [*blocks[: number - 1], blocks[number], blocks[number - 1], *blocks[number + 1 :]],
        ):
            assert isinstance(verify_refusal(write_variant(file, MAGIC + b"".join(other))), BackupDamaged)
    assert "data after its end" in verify_refusal(write_variant(file, whole + b"\0")).message


def test_unsupported_file_formats_are_rejected(file: Path, tmp_path: Path) -> None:
    assert "it is empty" in verify_refusal(write_variant(file, b"")).message
    verify_refusal(write_variant(file, b"SQLite format 3\0" * 100))
    newer = verify_refusal(write_variant(file, MAGIC.replace(b"1", b"3") + file.read_bytes()[len(MAGIC) :]))
    assert isinstance(newer, BackupForeign)
    assert "format 3, but this program reads only up to 2" in newer.message
    with pytest.raises(Refusal, match="No such file"):
        verify(tmp_path / "absent")
    with pytest.raises(Refusal):
        verify(tmp_path)
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(Refusal, match="not a regular file"):
        verify(tmp_path / "pipe")


def test_invalid_rows_are_rejected_despite_valid_checksums(file: Path) -> None:
    for rows in (
        {"config.values": [(b"b", b"1"), (b"a", b"2")]},
        {"Not a table": [(b"b", b"1")]},
        {"config.values": [(b"x" * 512, b"1")]},
    ):
        other = file.with_name("wrong")
        other.unlink(missing_ok=True)
        save(other, pieces(header(), snapshot(rows)))
        verify_refusal(other)


def test_an_existing_file_is_not_overwritten(file: Path) -> None:
    before = file.read_bytes()
    with pytest.raises(Refusal, match="already exists") as caught:
        save(file, [b"other"])
    assert caught.value.exit_code == 4
    assert file.read_bytes() == before
    link = file.with_name("link")
    link.symlink_to(file.with_name("target"))
    with pytest.raises(Refusal):
        save(link, [b"other"])
    assert not file.with_name("target").exists()


@pytest.mark.parametrize("error", [KeyError("defect"), StorageFull("full"), KeyboardInterrupt()])
def test_an_interrupted_backup_leaves_no_file(tmp_path: Path, error: BaseException) -> None:
    def broken() -> Iterator[bytes]:
        yield b"begun"
        raise error

    with pytest.raises(type(error)):
        save(tmp_path / "backup", broken())
    assert list(tmp_path.iterdir()) == []


def test_backup_fails_instead_of_using_reserved_disk_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DISK_RESERVE_BYTES", 2**62)
    with pytest.raises(StorageFull, match="No space left"):
        save(tmp_path / "backup", [b"content"])
    assert list(tmp_path.iterdir()) == []


def test_missing_or_unwritable_folder_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="No such file"):
        save(tmp_path / "absent" / "backup", [b"content"])
    with pytest.raises((MissingPrivilege, Refusal)):
        save("/proc/backup", [b"content"])


def test_partial_file_left_by_a_killed_backup_is_replaced(tmp_path: Path) -> None:
    (tmp_path / ".backup.part").write_bytes(b"half")
    save(tmp_path / "backup", [content()])
    assert os.listdir(tmp_path) == ["backup"]
    assert verify(tmp_path / "backup").index == 7


def test_a_malformed_header_is_refused(file: Path) -> None:
    fields = {name: getattr(header(), name) for name in BackupHeader.__dataclass_fields__}
    for wrong in ({**fields, "index": 8}, {**fields, "lab": 1}, {**fields, "anchor": b""}, {}, {"cluster": "x"}):
        with pytest.raises(BackupDamaged, match="its header is malformed"):
            BackupHeader.unpack(pack(wrong), "backup")
    assert BackupHeader.unpack(pack(fields), "backup") == header()
