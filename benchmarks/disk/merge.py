"""Measures the bytes of a whole merge for each key, for the rates at which one would have to wait hours for it."""

from pathlib import Path
from typing import Final

from benchmarks.disk.checkpoint import read_checkpoint
from benchmarks.disk.rented_host import RentedHost
from benchmarks.disk.template import opened, put_into
from benchmarks.support.aged import ALIASES, RECORDS
from raftcluster.storage import runs

SLICE_KEYS: Final = 256
"""At low rates a node merges in slices of this size. Each of them also writes some pages for LMDB itself."""


def measure_merge(host: RentedHost, source: Path) -> dict[str, float]:
    """Merge the runs of the template `source` on the disk of an empty host, without pauses between the slices.

    Returns the bytes that have reached the disk for each key in those runs, by table.
    """
    put_into(host.tables, source)
    host.lock_tables_in_memory()
    generations = read_checkpoint(host.tables).generations
    costs = {}
    host.sync()
    with opened(host.tables) as environment:
        handles = {name: environment.database(name) for name in environment.names()}
        for table in (RECORDS, ALIASES):
            oldest = generations[table][0]
            with environment.reading() as transaction:
                keys = sum(transaction.stat(handles[run])["entries"] for run in oldest.runs)
            before = host.usage()
            rest: runs.RunGeneration | None = oldest
            while rest is not None:
                with environment.write() as transaction:
                    rest, _ = runs.sweep(transaction, handles, table, rest, SLICE_KEYS)
            after = host.usage()
            costs[table] = (after.written_bytes - before.written_bytes) / keys
            writes = (after.writes - before.writes) / keys
            print(f"a merge of {keys:,} keys into {table}: {costs[table]:.0f} bytes and {writes:.2f} writes for each")
    return costs
