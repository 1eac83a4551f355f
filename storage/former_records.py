"""Preserves a former cluster's records of this host's files, such as the envelopes of held mail.

A host that rejoins another cluster keeps its files, but that cluster may have no record of the latest ones. `rejoin`
therefore saves the rows of each `RecordedFiles.table` alongside the old data, in a format that can be read without the
old tables.
"""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage.directory import DataDirectory, refusals

log = get_queued_logger(__name__)

FORMER: Final = "former"
"""Folder in the data directory for old data. `rejoin` creates one subfolder in it for each former member id."""
_SUFFIX: Final = ".records"
"""Suffix of a records file, which has one line per row: the key and the value in hexadecimal."""


def save_records(directory: DataDirectory, node_id: str, table: str, rows: Iterable[tuple[bytes, bytes]]) -> None:
    """Durably save a table's rows alongside the old data of member `node_id`.

    Raises the same errors as `DataDirectory.write`.
    """
    name = f"{FORMER}/{node_id}/{table}{_SUFFIX}"
    directory.write(name, b"")  # Creates the folders and sets the file's mode.
    with refusals(directory.path / name), (directory.path / name).open("w", encoding="utf-8") as file:
        file.writelines(f"{key.hex()} {value.hex()}\n" for key, value in rows)
        file.flush()
        os.fsync(file.fileno())


def read_records(path: Path, table: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield the saved rows of a table in the data directory `path`. Raises `OSError`."""
    for file in sorted(path.glob(f"{FORMER}/*/{table}{_SUFFIX}")):
        with file.open(encoding="utf-8", errors="replace") as lines:
            for line in lines:
                try:
                    key, value = map(bytes.fromhex, line.split(" "))
                except ValueError:
                    log.warning("%s has a damaged line", file)
                else:
                    yield key, value
