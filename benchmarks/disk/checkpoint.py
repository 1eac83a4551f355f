"""Reads from outside how much work a node has put off, as of its last checkpoint."""

from collections import Counter
from pathlib import Path
from typing import NamedTuple

import lmdb

from benchmarks.support.aged import STATE
from raftcluster.internal import limits
from raftcluster.storage import runs, tables
from raftcluster.storage.view import CHECKPOINT, INDEX


class Checkpoint(NamedTuple):
    """What the file of the tables shows."""

    log_index: int
    expiry_cursor: bytes
    run_keys: Counter[str]
    """The keys in the runs of each table. Those that are being merged count until their runs are emptied."""
    generations: runs.Generations

    @property
    def merging(self) -> list[str]:
        """The tables that have begun a second generation of runs, so that the first one is being merged."""
        return [table for table, generations in self.generations.items() if len(generations) > 1]

    def merged_since(self, earlier: Checkpoint) -> list[str]:
        """Return the tables whose oldest generation of runs has gone since then."""
        oldest = {table: generations[0].number for table, generations in self.generations.items()}
        return [table for table, (first, *_) in earlier.generations.items() if oldest.get(table) != first.number]


def read_checkpoint(path: Path) -> Checkpoint:
    """Read the tables in `path` in one brief transaction, which touches only a few pages."""
    environment = lmdb.open(str(path), max_dbs=limits.TABLES, readonly=True, readahead=False)
    with environment, environment.begin() as transaction:

        def read(table: str, key: bytes) -> bytes:
            return transaction.get(key, b"", environment.open_db(table.encode(), transaction, create=False))

        row = read(CHECKPOINT, tables.RUNS)
        generations = runs.decode(row) if row else {}
        run_keys: Counter[str] = Counter()
        for table in generations:
            for generation in generations[table]:
                for run in generation.runs:
                    database = environment.open_db(run.encode(), transaction, create=False)
                    run_keys[table] += transaction.stat(database)["entries"]
        log_index = int.from_bytes(read(CHECKPOINT, INDEX))
        return Checkpoint(log_index, read(STATE, b"cursor"), run_keys, generations)
