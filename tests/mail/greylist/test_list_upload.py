"""The chunk size of a list upload adapts to the speed of the link. The clock is simulated."""

from typing import Any

import pytest

from raftcluster import codec
from raftcluster.mail.greylist.lists import file_import
from raftcluster.mail.greylist.lists.file_tables import LIST_FILE_PARTS


class SlowLists:
    """Accepts the chunks of a file over a simulated link of the given speed."""

    def __init__(self, bytes_per_second: int) -> None:
        self.bytes_per_second = bytes_per_second
        self.steps: list[float] = []
        self.patterns: list[str] = []

    def monotonic(self) -> float:
        return sum(self.steps)

    def put_part(self, version: str, number: int, part: Any) -> None:
        self.steps.append(len(codec.pack(part)) / self.bytes_per_second)
        self.patterns += part[2]

    def put_file(self, *arguments: Any, **named: Any) -> int:
        return 1


def imported(count: int, bytes_per_second: int) -> SlowLists:
    patterns = [f"user{number}@example.org" for number in range(count)]
    entries: Any = {("access", "sender", each): ("allow", "x" * 200) for each in patterns}
    lists = SlowLists(bytes_per_second)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(file_import, "time", lists)
        file_import.replace(lists, "senders", "", {}, entries, "", "")
    assert lists.patterns == patterns
    return lists


def test_each_chunk_uploads_quickly_on_a_slow_link() -> None:
    assert max(imported(5_000, 190_000).steps) < 0.35


def test_upload_over_a_fast_link_uses_few_chunks() -> None:
    assert len(imported(5_000, 100_000_000).steps) <= 10


def test_slow_upload_does_not_exceed_the_maximum_chunk_count() -> None:
    assert len(imported(40_000, 20_000).steps) <= LIST_FILE_PARTS
