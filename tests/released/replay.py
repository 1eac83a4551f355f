"""Replay of a log through the applier. A release runs this file to record, and this version to compare."""

import lzma
import sys
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

from raftcluster.codec import pack, unpack
from tests.long.fuzz.commands import Make, Node
from tests.released.releases import recorded_file

FIRST_INDEX = 2

Arc = tuple[str, int, int]
"""A file, a line, and the line that was executed next."""


class Recording(NamedTuple):
    """A log that begins with empty tables and has commands for one machine, and its outcome."""

    machine: str
    entries: list[bytes]
    results: list[bytes]
    """Per entry, packed."""
    checksums: list[int]
    """Of the machine's tables after each entry."""
    digests: dict[str, str]
    """Of all tables at the end, as `verify` compares them."""


def replay(make: Make, machine: str, entries: list[bytes]) -> Recording:
    node = Node(make)
    names = next(sorted(each.tables) for each in make() if each.name == machine)
    tables = node.applier.tables(machine)
    results, checksums = [], []
    for index, entry in enumerate(entries, FIRST_INDEX):
        results.append(pack([each for _, each in node.applier.apply((entry, index, 1))[0]]))
        first_rows = {name: rows for name in names if (rows := tables.scan(name, limit=1_000))}  # As it was recorded.
        checksums.append(zlib.crc32(pack(first_rows)))
    node.checkpoint((entries[-1], FIRST_INDEX + len(entries) - 1, 1))
    return Recording(machine, entries, results, checksums, node.hashes())


def load(release: str, name: str = "logs.msgpack.xz") -> list[Recording]:
    """Return the logs that a release has kept. It has no file if none of its logs added anything to earlier ones."""
    file = recorded_file(release, name)
    if not file.exists():
        return []
    data = lzma.decompress(file.read_bytes())
    return [Recording(*each) for each in unpack(data, limit_bytes=len(data))]


def save(file: Path, recordings: list[Recording]) -> None:
    """Write the logs for `load`, if there are any."""
    print(f"{len(recordings)} logs, {sum(len(each.entries) for each in recordings)} entries")
    if recordings:
        file.write_bytes(lzma.compress(pack(recordings)))


@contextmanager
def traced(files: set[str]) -> Iterator[set[Arc]]:
    """Collect what this thread executes in `files`."""
    arcs: set[Arc] = set()

    def on_call(frame: FrameType, event: str, argument: Any) -> Any:
        file, last = frame.f_code.co_filename, 0
        if file not in files:
            return None

        def on_line(frame: FrameType, event: str, argument: Any) -> Any:
            nonlocal last
            if event == "line":
                arcs.add((file, last, last := frame.f_lineno))
            return on_line

        return on_line

    before = sys.gettrace()
    sys.settrace(on_call)
    try:
        yield arcs
    finally:
        sys.settrace(before)
