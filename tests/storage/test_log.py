"""The file-based log, beyond the contract of `Log`.

The tests cover its format, its frames and segments, torn and damaged frames, and a full disk.
"""

import random
import struct
from itertools import pairwise
from pathlib import Path
from typing import Any
from zlib import crc32

import msgpack
import pytest

from raftcluster.errors import MissingPrivilege, StorageFailed, StorageFull
from raftcluster.internal import limits
from raftcluster.storage import segment
from raftcluster.storage.log import NEXT, LogStore, read_log
from raftcluster.storage.ports import Record
from raftcluster.storage.runs import DEFAULT
from raftcluster.storage.segment import Replay, SegmentPosition
from tests.storage.log_files import appends, entries_of, files, image, load_log, use_small_segments, write_log
from tests.storage.stores import FileBackend
from tests.support.helpers import SEED, eventually, no_more_threads


def frames(data: bytes) -> list[tuple[int, int, list[Any]]]:
    """Return the number, length and records of each frame. This parser is independent of the product's."""
    found, at = [], 0
    while any(data[at : at + 21]):
        begin, length, checksum, number, check = struct.unpack_from(">BIIQI", data, at)
        payload, end = data[at + 21 : at + 21 + length], data[at + 21 + length]
        assert checksum == crc32(payload)
        assert check == crc32(data[at : at + 17])
        assert begin == end == 255
        found.append((number, 22 + length, msgpack.unpackb(payload)))
        at += 22 + length
    assert not any(data[at:])
    return found


def test_segment_file_matches_the_documented_format(tmp_path: Path) -> None:
    write_log(tmp_path / "log", [*appends(258, 259), ("vote", 9, "mx1"), ("commit", 258)], [("cut", 259)])
    (file,) = files(tmp_path / "log")
    assert file.name == "0000000000000001.segment"
    assert file.stat().st_size == limits.FIRST_SEGMENT_BYTES
    assert file.stat().st_mode & 0o777 == 0o600
    assert [(number, records) for number, _, records in frames(file.read_bytes())] == [
        (1, [["segment", 0, 0, 0, None, 0]]),
        (
            2,
            [
                ["append", b"command 258", 258, 7],
                ["append", b"command 259", 259, 7],
                ["vote", 9, "mx1"],
                ["commit", 258],
            ],
        ),
        (3, [["cut", 259]]),
    ]


def test_queued_records_are_batched_into_one_frame(tmp_path: Path) -> None:
    backend = FileBackend(tmp_path, DEFAULT)
    log = backend.open_log()
    tickets: list[int] = []
    log.on_durable = tickets.append
    log.submit(appends(1, 1))
    log.block()

    # A full disk makes 500 submissions queue up.
    backend.fill_disk()
    for index in range(2, 502):
        log.submit(appends(index, index))
    eventually(lambda: log.health == "full", what="health")

    # Once there is space, they are written as one frame and reported once.
    backend.repair_disk()
    eventually(lambda: tickets[-1] == 501, what="the last ticket")
    assert tickets == [1, 501]
    log.close()
    assert [len(records) for _, _, records in frames(files(tmp_path / "log")[0].read_bytes())] == [1, 1, 500]


def test_durability_callback_runs_before_waiters_are_unblocked(tmp_path: Path) -> None:
    log = LogStore(tmp_path / "log")
    seen: list[tuple[int, int]] = []
    log.on_durable = lambda ticket: seen.append((ticket, log._durable))
    for index in (1, 2):
        log.submit(appends(index, index))
        log.block()
    log.close()
    assert seen == [(1, 0), (2, 1)]


# --- segments


def test_segment_header_records_the_term_vote_and_commit_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)
    write_log(tmp_path, [("vote", 9, "mx1"), ("commit", 3)], *(appends(index, index, 900) for index in range(1, 31)))
    found = [file for file in files(tmp_path) if file.name != NEXT]
    assert [file.stat().st_size for file in found] == [2_048, 4_096, 8_192, 8_192, 8_192]
    frames_by_file = [frames(file.read_bytes()) for file in found]
    assert [int(file.name[:16], 16) for file in found] == [each[0][0] for each in frames_by_file]
    numbers = [number for each in frames_by_file for number, _, _ in each]
    assert numbers == list(range(1, len(numbers) + 1))
    lasts = [[records[-1][2] for _, _, records in each if records[-1][0] == "append"][-1] for each in frames_by_file]
    assert [each[0][2] for each in frames_by_file[1:]] == [[["segment", 1, last, 9, "mx1", 3]] for last in lasts[:-1]]
    assert load_log(tmp_path) == image(1, 30, 900, term=9, vote="mx1", commit=3)


def test_frame_can_be_larger_than_the_segment_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)
    write_log(tmp_path, appends(1, 1), appends(2, 2, 50_000), appends(3, 3))
    assert load_log(tmp_path).entries == entries_of((1, 0), (2, 50_000), (3, 0))


def test_compaction_deletes_segments_without_live_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)
    log = LogStore(tmp_path)
    for index in range(1, 31):
        log.submit(appends(index, index, 900))
        log.block()
    before = {file.name for file in files(tmp_path)} - {NEXT}

    # Only the newest segment has entries that survive this cut.
    log.submit([("cut", 29)])
    log.block()
    left = {file.name for file in files(tmp_path)} - {NEXT}
    assert len(before) == 5
    assert left == {max(before)}
    assert log.load() == image(29, 30, 900)

    # After a reset, the log may continue at a lower index.
    log.submit([("reset",), *appends(5, 6)])
    log.close()
    assert load_log(tmp_path) == image(5, 6)


def test_deleted_segments_that_reappear_after_a_crash_are_harmless(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Deletions can become durable in any order, so every subset of the deleted segments is restored."""
    use_small_segments(monkeypatch)
    path = tmp_path / "log"
    write_log(path, [("vote", 3, "a")], *(appends(index, index, 900) for index in range(1, 31)))
    held = {file: file.read_bytes() for file in files(path)}
    write_log(path, [("cut", 30), ("vote", 4, None)])
    gone = [file for file in held if not file.exists()]
    assert len(gone) == 4
    for number in range(1 << len(gone)):
        for bit, file in enumerate(gone):
            if number >> bit & 1:
                file.write_bytes(held[file])
            else:
                file.unlink(missing_ok=True)
        assert load_log(path) == image(30, 30, 900, term=4)


@pytest.mark.parametrize("number", range(4))
def test_missing_log_segment_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    use_small_segments(monkeypatch)
    write_log(tmp_path, *(appends(index, index, 900) for index in range(1, 31)))
    files(tmp_path)[number].unlink()
    with pytest.raises(StorageFailed, match="the segment that holds entry 1 is missing") as caught:
        LogStore(tmp_path)
    assert str(tmp_path) in str(caught.value)
    assert "rejoin it" in caught.value.remedy


def test_partly_preallocated_segment_is_removed_on_open(tmp_path: Path) -> None:
    write_log(tmp_path, appends(1, 3))
    (tmp_path / NEXT).write_bytes(b"x" * 700)
    assert load_log(tmp_path) == image(1, 3)
    assert not (tmp_path / NEXT).exists()


def test_segment_is_created_on_demand_if_preallocation_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)
    (tmp_path / "log").mkdir()
    log = LogStore(tmp_path / "log")

    # A directory at the path of the next segment makes the preallocation fail.
    (tmp_path / "log" / NEXT / "in the way").mkdir(parents=True)
    log.submit(appends(1, 1, 1_500))
    log.block()
    assert log._ahead is not None
    log._ahead.join()

    # Remove the obstacle. The next append needs a new segment.
    (tmp_path / "log" / NEXT / "in the way").rmdir()
    (tmp_path / "log" / NEXT).rmdir()
    log.submit(appends(2, 2, 1_500))
    assert log.block() == 2
    log.close()
    assert load_log(tmp_path / "log") == image(1, 2, 1_500)


def test_log_rolls_over_to_a_new_segment_despite_thread_exhaustion(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: the log failed permanently without reporting its last write, and the node stopped."""
    use_small_segments(monkeypatch)
    log = LogStore(tmp_path)
    with no_more_threads():
        for index in (1, 2, 3):
            log.submit(appends(index, index, 1_500))
            assert log.block() == index
    assert log.health == "ok"

    # Preallocation resumes once threads are available.
    while log._ahead is None:
        index += 1
        assert index < 20, "the next segment is made ahead again"
        log.submit(appends(index, index, 1_500))
        log.block()
    log.close()
    assert load_log(tmp_path) == image(1, index, 1_500)


# --- torn writes and corruption


def overwrite(file: Path, at: int, data: bytes) -> None:
    with file.open("r+b") as writing:
        writing.seek(at)
        writing.write(data)


def layout(path: Path) -> tuple[Path, bytes, list[int]]:
    """The only segment, its content, and where each of its frames ends."""
    (file,) = (each for each in files(path) if each.name != NEXT)
    data = file.read_bytes()
    ends = [0]
    for _, length, _ in frames(data):
        ends.append(ends[-1] + length)
    return file, data, ends


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 300, 700, 5_000])
def test_torn_last_frame_is_discarded_on_open(tmp_path: Path, size: int) -> None:
    """Any sectors of the frame may be missing. The rest is erased, and the log continues after the previous frame."""
    rng = random.Random(SEED)
    write_log(tmp_path, appends(1, 1, 4_000), [("vote", 8, "a")], appends(2, 3, size))
    file, data, ends = layout(tmp_path)
    start, end = ends[-2:]
    bounds = sorted({start, end, *range(start - start % 512 + 512, end, 512)})
    parts = list(pairwise(bounds))
    for _ in range(30):
        # Zero a random subset of the last frame's sectors.
        lost = [part for part in parts if rng.random() < 0.5] or [rng.choice(parts)]
        file.write_bytes(data)
        for first, last in lost:
            overwrite(file, first, bytes(last - first))

        # Opening erases the rest of the frame, and appends work again.
        log = LogStore(tmp_path)
        assert log.load() == image(1, 1, 4_000, term=8, vote="a")
        assert not any(file.read_bytes()[start:])
        log.submit(appends(2, 2))
        log.close()
        assert load_log(tmp_path).entries == entries_of((1, 4_000), (2, 0))


@pytest.mark.slow
def test_flipped_bit_in_any_frame_is_reported_as_corruption(tmp_path: Path) -> None:
    """In each frame, a bit is flipped in every byte of the head and in some other bytes.

    Not even the last frame may be taken for a torn one, and nothing may be removed.
    """
    rng = random.Random(SEED)
    write_log(tmp_path, appends(1, 3), [("vote", 7, "a")], appends(4, 4, 900))
    file, data, ends = layout(tmp_path)
    for start, end in pairwise(ends):
        places = [*range(start, start + segment.HEAD_BYTES), *rng.sample(range(start, end), 10)]
        for place in places:
            changed = bytearray(data)
            changed[place] ^= 1 << rng.randrange(8)
            file.write_bytes(changed)
            with pytest.raises(StorageFailed, match=r"is corrupt: frame .* fails its (header )?checksum") as caught:
                LogStore(tmp_path)
            assert str(tmp_path) in str(caught.value)
            assert "rejoin it" in caught.value.remedy
            assert file.read_bytes() == changed


def test_zeroed_frame_in_the_middle_of_the_log_is_reported_as_corruption(tmp_path: Path) -> None:
    """A frame is written only after its predecessor is durable, so this cannot be a torn write."""
    write_log(tmp_path, appends(1, 3), appends(4, 4, 2_000), appends(5, 5))
    file, _, ends = layout(tmp_path)
    overwrite(file, ends[2], bytes(ends[3] - ends[2]))
    with pytest.raises(StorageFailed, match="and others follow"):
        LogStore(tmp_path)


@pytest.mark.parametrize("content", [bytes(512), b"\xff" * 512, bytes(256) + b"\xff" * 256])
def test_overwritten_sector_before_the_last_frame_is_reported_as_corruption(tmp_path: Path, content: bytes) -> None:
    """The sector holds the heads of several frames, or the end of one frame and the head of the next.

    A later frame that has a sector of zeros must not make the damage look like a torn write.
    """
    zeros: list[Record] = [("append", bytes(2_000), 31, 7)]
    write_log(
        tmp_path, *(appends(index, index, 20) for index in range(1, 31)), zeros, *(appends(n, n) for n in (32, 33))
    )
    file, data, ends = layout(tmp_path)
    for start in (each for each in range(0, ends[-2] - 511, 512) if data[each : each + 512] != content):
        file.write_bytes(data)
        overwrite(file, start, content)
        with pytest.raises(StorageFailed, match=r"is corrupt: frame .* fails its (header )?checksum"):
            LogStore(tmp_path)
        assert file.read_bytes() == data[:start] + content + data[start + 512 :]


@pytest.mark.parametrize("percent", [0, 20, 60, 99])
def test_truncated_segment_is_reported_as_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, percent: int
) -> None:
    use_small_segments(monkeypatch)
    write_log(tmp_path, *(appends(index, index, 900) for index in range(1, 31)))
    middle = files(tmp_path)[2]
    with middle.open("r+b") as file:
        file.truncate(middle.stat().st_size * percent // 100 // 4096 * 4096)
    with pytest.raises(StorageFailed, match="is corrupt"):
        LogStore(tmp_path)


@pytest.mark.parametrize("content", [b"", b"no segment" * 1000, bytes(4096)])
def test_segment_file_with_invalid_content_is_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "0000000000000001.segment").write_bytes(content)
    with pytest.raises(StorageFailed, match="is corrupt"):
        LogStore(tmp_path)


@pytest.mark.parametrize("name", ["first", "-1", "1" * 17, "1", "000000000000000A"])
def test_segment_file_with_an_invalid_name_is_refused(tmp_path: Path, name: str) -> None:
    """It may be an older copy of a segment, which would be taken for the newest."""
    write_log(tmp_path, appends(1, 1))
    (file,) = files(tmp_path)
    (tmp_path / f"{name}.segment").write_bytes(file.read_bytes())
    with pytest.raises(StorageFailed, match=f"is corrupt: {name}.segment is not a valid segment name"):
        LogStore(tmp_path)


@pytest.mark.parametrize(
    "records",
    [
        [["append", b"", 1]],
        [["append", "text", 1, 1]],
        [["append", b"", 5, 1]],
        [["append", b"", True, 1]],
        [["vote", 1, b"a"]],
        [["cut", "1"]],
        [["commit"]],
        [["reset", 1]],
        [["segment", 0, 0, 0, None, 0]],
        [["unheard of"]],
        [[7]],
        [[]],
        [7],
        7,
        {"a": 1},
    ],
)
def test_replay_rejects_invalid_records_despite_a_valid_checksum(records: Any) -> None:
    begin = segment.frame(1, [["segment", 0, 0, 0, None, 0]])
    one = segment.frame(2, [("append", b"a", 3, 1)])
    with pytest.raises(segment.Damage):
        Replay().add(begin + one + segment.frame(3, records), 1)


@pytest.mark.parametrize("start", [[], [["cut", 1]], [["segment", 1, 2]], [["segment", 0, 0, 0, None, 0]] * 2])
def test_replay_rejects_a_segment_without_a_valid_header_record(start: Any) -> None:
    with pytest.raises(segment.Damage):
        Replay().add(segment.frame(1, start), 1)


def test_replay_rejects_a_segment_inconsistent_with_the_previous_one() -> None:
    replay = Replay()
    first = segment.frame(1, [["segment", 0, 0, 0, None, 0]]) + segment.frame(2, [("append", b"a", 3, 1)])
    assert replay.add(first, 1) == SegmentPosition(len(first), 3)
    with pytest.raises(segment.Damage, match="instead of"):
        replay.add(segment.frame(3, [["segment", 3, 4, 0, None, 0]]), 3)


# --- full disks and access errors


def test_log_at_its_size_limit_queues_writes_until_compaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The records that do not fit are queued ahead of the cut that makes room for them."""
    use_small_segments(monkeypatch)
    log = LogStore(tmp_path, most_bytes=100_000)
    tickets: list[int] = []
    health: list[str] = []
    log.on_durable = tickets.append
    log.on_health = lambda what, reason: health.append(what)

    # Append until the log reaches its limit.
    index = 0
    while not health:
        index += 1
        log.submit([*appends(index, index, size=9000), ("commit", index)])
        eventually(lambda: health or len(tickets) == index, what="durable or full")  # noqa: B023 -- called at once
    assert health == ["full"]
    assert tickets[-1] == index - 1
    assert 5 < index < 12
    with pytest.raises(StorageFull, match="100000 bytes"):
        log.block()

    # Further appends are queued, and not reported as durable.
    log.submit(appends(index + 1, index + 20, size=9000))
    assert tickets[-1] == index - 1

    # A cut makes room, and everything in the queue is written in order.
    log.submit([("cut", 5), ("vote", 8, "a")])
    eventually(lambda: health == ["full", "ok"], what="health")
    assert tickets[-1] == log.block() == index + 2
    expected = image(5, index + 20, 9000, term=8, vote="a", commit=index)
    assert log.load() == expected
    log.close()
    assert load_log(tmp_path) == expected


def test_compaction_may_use_the_reserved_disk_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LogStore(tmp_path)
    log.submit(appends(1, 9))
    log.block()
    with monkeypatch.context() as patch:
        patch.setattr(limits, "DISK_RESERVE_BYTES", 1 << 62)
        log.submit(appends(10, 10))
        eventually(lambda: log.health == "full", what="health")
        assert [entry[1] for entry in log.load().entries] == list(range(1, 10))
        log.submit([("cut", 5)])
        eventually(lambda: log.health == "ok", what="health")
        assert [entry[1] for entry in log.load().entries] == list(range(5, 11))
    log.close()


def test_log_uses_small_segments_when_disk_space_is_low(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.storage.disk.free_bytes", lambda path: limits.DISK_RESERVE_BYTES // 2)
    log = LogStore(tmp_path)
    for index in range(1, 20):
        log.submit([("append", bytes(limits.FIRST_SEGMENT_BYTES // 4), index, 1)])
        log.block()
    log.close()
    assert {each.stat().st_size for each in tmp_path.iterdir()} == {limits.FIRST_SEGMENT_BYTES}


def test_error_names_the_log_path_if_it_is_not_a_directory(tmp_path: Path) -> None:
    (tmp_path / "log").write_text("a file")
    with pytest.raises(StorageFailed, match=str(tmp_path / "log")):
        LogStore(tmp_path / "log")


def test_opening_an_unwritable_log_fails_with_a_permission_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_log(tmp_path, appends(1, 1))

    def refuse(self: LogStore, path: Path) -> int:
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr(LogStore, "_open", refuse)
    with pytest.raises(MissingPrivilege, match=str(tmp_path)):
        LogStore(tmp_path)


def test_missing_frames_at_the_end_of_the_log_are_detected(tmp_path: Path) -> None:
    log = LogStore(tmp_path)
    log.submit(appends(1, 1))
    log.block()
    assert log.written == 2
    read_log(tmp_path).check(2)
    with pytest.raises(StorageFailed, match="its end is missing: it has 2 frames, but had 3") as caught:
        read_log(tmp_path).check(3)
    assert str(tmp_path) in str(caught.value)
    assert "rejoin it" in caught.value.remedy
    log.close()
