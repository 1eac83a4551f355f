"""Torn writes are distinguished from damage, wherever in its sectors a frame begins and ends."""

from collections.abc import Iterator
from itertools import pairwise
from random import Random

import pytest

from raftcluster.storage import segment
from raftcluster.storage.ports import Record
from raftcluster.storage.segment import Damage, LogState, SegmentPosition
from tests.support.helpers import SEED

SEQUENCE = 7
RECORDS: tuple[list[Record], ...] = (
    [("commit", 256)],
    [("append", b"", 1, 1 << 40)],
    [("append", b"x" * 200, 1, 1), ("vote", 3, "a")],
    [("append", b"x" * 900, 1, 1 << 24)],
    [("append", b"x" * 1_400, 1, 1), ("commit", 1 << 16)],
)
"""The numbers end in bytes that are zero."""


def file_with_frame(begin: int, number: int) -> tuple[bytes, list[tuple[int, int]]]:
    """Return a file with one frame at `begin`, and the frame's byte ranges, split at sector boundaries."""
    frame = segment.frame(SEQUENCE, RECORDS[number])
    end = begin + len(frame)
    bounds = sorted({begin, end, *range(begin - begin % 512 + 512, end, 512)})
    return bytes(begin) + frame + bytes(4_096 - end), list(pairwise(bounds))


def zeroed(data: bytes, parts: list[tuple[int, int]]) -> bytes:
    changed = bytearray(data)
    for start, stop in parts:
        changed[start:stop] = bytes(stop - start)
    return bytes(changed)


def subsets_of(parts: list[tuple[int, int]], rng: Random) -> Iterator[list[tuple[int, int]]]:
    for part in parts:
        yield [part]
        yield [each for each in parts if each != part] or parts
    yield [each for each in parts if rng.random() < 0.5] or parts


@pytest.mark.slow
@pytest.mark.parametrize("number", range(len(RECORDS)))
def test_frame_with_missing_sectors_is_treated_as_a_torn_write(number: int) -> None:
    rng = Random(number)
    for begin in range(512):
        data, parts = file_with_frame(begin, number)
        for lost in subsets_of(parts, rng):
            left = zeroed(data, lost)
            length = segment.torn_length(left, SegmentPosition(begin, SEQUENCE))
            assert not any(left[begin + length :]), f"at {begin} without {lost}"
            assert (length == 0) == (not any(left)), f"at {begin} without {lost}"


@pytest.mark.slow
@pytest.mark.parametrize("number", range(len(RECORDS)))
def test_partly_written_frame_is_treated_as_a_torn_write(number: int) -> None:
    for begin in (0, 100, *range(486, 512, 5)):
        data, parts = file_with_frame(begin, number)
        for end in range(begin, parts[-1][1]):
            left = data[:end] + bytes(len(data) - end)
            assert not any(left[begin + segment.torn_length(left, SegmentPosition(begin, SEQUENCE)) :]), (
                f"at {begin} up to {end}"
            )


@pytest.mark.slow
@pytest.mark.parametrize("number", range(len(RECORDS)))
def test_frame_with_a_flipped_bit_is_reported_as_corrupt(number: int) -> None:
    rng = Random(SEED)
    for begin in range(512):
        data, parts = file_with_frame(begin, number)
        end = parts[-1][1]
        for place in (begin, end - 1, *(rng.randrange(begin, end) for _ in range(4))):
            changed = bytearray(data)
            changed[place] ^= 1 << rng.randrange(8)
            with pytest.raises(Damage, match="fails its checksum"):
                segment.torn_length(bytes(changed), SegmentPosition(begin, SEQUENCE))


def test_frame_longer_than_its_file_is_reported_as_corrupt() -> None:
    data, parts = file_with_frame(100, 4)
    for length in range(100 + segment.HEAD_BYTES, parts[-1][1], 50):
        with pytest.raises(Damage, match="longer than its file"):
            segment.torn_length(data[:length], SegmentPosition(100, SEQUENCE))


def test_frame_embedded_in_a_torn_write_is_ignored() -> None:
    """A command may contain any bytes, including a valid frame."""
    inner = segment.frame(SEQUENCE + 1, [("commit", 3)])
    data = segment.frame(SEQUENCE, [("append", inner + b"x" * 2_000, 1, 1)]) + bytes(512)
    assert segment.torn_length(zeroed(data, [(1024, 1536)]), SegmentPosition(0, SEQUENCE)) == len(data) - 512


def test_payload_is_not_parsed_as_frames_when_its_header_is_lost() -> None:
    inner = b"".join(segment.frame(SEQUENCE + number, [("commit", number)]) for number in range(1, 60))
    data = segment.frame(SEQUENCE, [("append", b"x" * 512 + inner, 1, 1)]) + bytes(512)
    assert segment.torn_length(zeroed(data, [(0, 512)]), SegmentPosition(0, SEQUENCE)) == len(data) - 512


def test_corrupt_frame_is_detected_despite_trailing_garbage() -> None:
    data, _ = file_with_frame(100, 2)
    changed = bytearray(data)
    changed[150] ^= 1
    changed[3_000] = 1
    with pytest.raises(Damage, match="fails its checksum"):
        segment.torn_length(bytes(changed), SegmentPosition(100, SEQUENCE))


def test_incomplete_frame_followed_by_data_is_reported_as_corrupt() -> None:
    """Any later data, even if it is incomplete, proves that the frame was once durable."""
    data, parts = file_with_frame(100, 3)
    changed = bytearray(zeroed(data, [parts[1]]))
    assert segment.torn_length(bytes(changed), SegmentPosition(100, SEQUENCE)) == parts[-1][1] - 100
    changed[3_000] = 1
    with pytest.raises(Damage, match="and others follow"):
        segment.torn_length(bytes(changed), SegmentPosition(100, SEQUENCE))


def test_zeroed_sector_does_not_hide_later_frames() -> None:
    small = [segment.frame(SEQUENCE + number, [("commit", number)]) for number in range(40)]
    data = b"".join(small) + bytes(512)
    with pytest.raises(Damage, match="and others follow"):
        segment.torn_length(zeroed(data, [(0, 512)]), SegmentPosition(0, SEQUENCE))


def test_corrupt_header_is_detected_even_if_the_payload_is_zeros() -> None:
    begin = 500
    data = bytes(begin) + segment.frame(SEQUENCE, [("append", bytes(2_000), 1, 1)]) + bytes(512)
    for place in range(begin, begin + segment.HEAD_BYTES):
        changed = bytearray(data)
        changed[place] ^= 0x55
        with pytest.raises(Damage, match="fails its header checksum"):
            segment.torn_length(bytes(changed), SegmentPosition(begin, SEQUENCE))
    assert segment.torn_length(zeroed(data, [(512, 1024)]), SegmentPosition(begin, SEQUENCE)) == len(data) - 512 - begin


def test_empty_record_is_reported_as_corrupt() -> None:
    with pytest.raises(Damage, match="unknown kind"):
        LogState().apply([])
