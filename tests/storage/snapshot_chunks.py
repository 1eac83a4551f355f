"""Generated snapshot content, for the install tests and their child process."""

from collections.abc import Iterator

from raftcluster.storage.ports import Row

ROW_BYTES = 120
CHUNK_ROWS = 1_000


def chunks(rows: int, value: bytes = bytes(ROW_BYTES)) -> Iterator[tuple[str, list[Row]]]:
    for start in range(0, rows, CHUNK_ROWS):
        yield "a.one", [(number.to_bytes(16, "big"), value) for number in range(start, start + CHUNK_ROWS)]
