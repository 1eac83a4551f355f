"""Keeps the records that a host's former cluster had of its files, such as the envelopes of held mail.

A host that rejoins another cluster keeps its files, but that cluster may have no record of the latest ones. So `rejoin`
saves the rows of each `RecordedFiles.table` with the old data, in a form that can be read without the old tables.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from raftcluster.storage.directory import DataDirectory, refusals

log = logging.getLogger(__name__)

FORMER: Final = "former"
"""This folder of the data directory has a folder with the old data of each member that `rejoin` has replaced."""
_SUFFIX: Final = ".records"
"""A file with this ending has a line for each row: its key and its value in hexadecimal."""


def save_records(directory: DataDirectory, node_id: str, table: str, rows: Iterable[tuple[bytes, bytes]]) -> None:
    """Save the rows of a table durably with the old data of the member `node_id`. Raises the storage's errors."""
    name = f"{FORMER}/{node_id}/{table}{_SUFFIX}"
    directory.write(name, b"")  # This makes the folders, and gives the file its mode.
    with refusals(directory.path / name), (directory.path / name).open("w") as file:
        file.writelines(f"{key.hex()} {value.hex()}\n" for key, value in rows)
        file.flush()
        os.fsync(file.fileno())


def read_records(path: Path, table: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield the saved rows of a table in the data directory `path`. Raises `OSError`."""
    for file in sorted(path.glob(f"{FORMER}/*/{table}{_SUFFIX}")):
        with file.open(errors="replace") as lines:
            for line in lines:
                try:
                    key, value = map(bytes.fromhex, line.split(" "))
                except ValueError:
                    log.warning("%s has a damaged line", file)
                else:
                    yield key, value
