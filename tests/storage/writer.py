"""Writes random histories to a log and two table stores, and prints each durability report, until it is killed.

It is started as a `ForkedChild`, with the arguments PATH and SEED.
"""

import os
import sys
import threading
from pathlib import Path

from raftcluster.storage.log import LogStore
from raftcluster.storage.runs import DEFAULT, RunBounds
from raftcluster.storage.tables import LmdbTableStore
from tests.storage.models import TINY, log_history, table_history

OUTSTANDING = 40  # submitted and not yet durable, at most


def write_log(path: Path, seed: int) -> None:
    log = LogStore(path)
    room = threading.Semaphore(OUTSTANDING)
    reported = 0

    def durable(ticket: int) -> None:
        nonlocal reported
        os.write(1, b"log %d\n" % ticket)
        room.release(ticket - reported)
        reported = ticket

    log.on_durable = durable
    for records in log_history(seed):
        room.acquire()
        log.submit(records)


def write_tables(path: Path, seed: int, bounds: RunBounds) -> None:
    store = LmdbTableStore(path, bounds=bounds)
    room = threading.Semaphore(OUTSTANDING)
    for number, unit in enumerate(table_history(seed), 1):
        room.acquire()

        def done(result: bool, number: int = number) -> None:
            os.write(1, b"%s %d\n" % (path.name.encode(), number))
            room.release()

        store.checkpoint(unit, done)


def main() -> None:
    root, number = Path(sys.argv[1]), int(sys.argv[2])
    threading.Thread(target=write_tables, args=(root / "tables", number, DEFAULT), daemon=True).start()
    threading.Thread(target=write_tables, args=(root / "runs", number, TINY), daemon=True).start()
    write_log(root / "log", number)
