"""Makes the tables of a `Population` once, and gives copies of them to stopped nodes.

The rows are inserted in random order. As after months of mail, the pages are therefore about two thirds full, and
neighbours by key lie far apart in the file. The expiry index counts all keys, but has only those of the expired hour.
"""

import fcntl
import shutil
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from struct import pack
from typing import Final

from benchmarks.disk.population import KEPT_DAYS, Population
from benchmarks.support.aged import ALIASES, EXPIRY, RECORDS, STATE
from raftcluster.internal import limits
from raftcluster.mail.greylist.machine.rules import KEY_BYTES
from raftcluster.storage import runs, tables
from raftcluster.storage.environment import DATA, Environment
from raftcluster.storage.view import CHECKPOINT

PARTS: Final = 16
"""A table is written in this many ranges of keys, so that the pages of one transaction fit into memory."""
USABLE_SECONDS: Final = (KEPT_DAYS - 1) * 86_400


def opened(path: Path) -> closing[Environment]:
    """Open the tables in the folder `path`, which no node may be using."""
    return closing(Environment(path, limits.TABLES_MAP_BYTES))


def template(folder: Path, population: Population, run_share: float) -> Path:
    """Return the tables in `folder` whose runs hold this share of a full generation. Make them if there are none."""
    plain = _kept(folder / f"tables-{population.triplets}", partial(_fill, population))
    if time.time() - (plain / DATA).stat().st_mtime > USABLE_SECONDS:
        raise SystemExit(f"The triplets in {plain} have expired. Remove that folder, and run this again.")
    if not run_share:
        return plain
    return _kept(plain / f"runs-{run_share:g}", partial(_add_runs, population, plain, run_share))


def _kept(path: Path, make: Callable[[Path], None]) -> Path:
    """Return the folder `path`, which `make` fills if it is missing. Runs side by side wait for each other."""
    with open(f"{path}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            print(f"making {path}", flush=True)
            draft = Path(f"{path}.unfinished")
            shutil.rmtree(draft, ignore_errors=True)
            draft.mkdir()
            make(draft)
            draft.rename(path)
    return path


def _fill(population: Population, path: Path) -> None:
    parts: dict[tuple[str, int], list[bytes]] = defaultdict(list)
    for number in range(population.triplets):
        for table, key, value in population.rows(number):
            parts[table, key[0] * PARTS // 256].append(key + value)  # One piece takes half the memory of two.
    with opened(path) as environment:
        for (table, _), rows in parts.items():
            with environment.write() as transaction:
                cursor = transaction.cursor(environment.database(table, transaction))
                cursor.putmulti((row[:KEY_BYTES], row[KEY_BYTES:]) for row in rows)


def _add_runs(population: Population, plain: Path, share: float, path: Path) -> None:
    """Copy the tables `plain` to `path`, and write random rows of them once more, into runs."""
    shutil.copyfile(plain / DATA, path / DATA)
    random = Random("runs")
    generations: runs.Generations = {}
    with opened(path) as environment, environment.write() as transaction:
        handle = partial(environment.database, transaction=transaction)
        for table in (RECORDS, ALIASES):
            rows = transaction.stat(handle(table))["entries"]
            run_keys = runs.DEFAULT.full_run(rows)
            most_runs = runs.DEFAULT.full_runs(rows)
            wanted = round(share * runs.DEFAULT.generation_keys(rows))
            for written in range(0, wanted, run_keys):
                changes: dict[bytes, bytes] = {}
                while len(changes) < min(run_keys, wanted - written, rows):
                    drawn = population.rows(random.randrange(population.triplets))
                    changes.update((key, value) for name, key, value in drawn if name == table)
                before = generations.get(table, ())
                generations[table] = runs.add(transaction, handle, table, before, changes, most_runs, run_keys)
        transaction.put(tables.RUNS, runs.encode(generations), db=handle(CHECKPOINT))


def put_into(path: Path, source: Path) -> None:
    """Add the template `source` to the tables in `path`, whose node has never checked any mail."""
    with opened(path) as environment:
        handles = {name: environment.database(name) for name in environment.names()}
        with environment.reading() as transaction:
            own = {name: list(transaction.cursor(handle)) for name, handle in handles.items()}
    shutil.copyfile(source / DATA, path / DATA)
    with opened(path) as environment, environment.write() as transaction:
        handle = partial(environment.database, transaction=transaction)
        for name, rows in own.items():
            transaction.cursor(handle(name)).putmulti(rows)
        aliases = transaction.stat(handle(ALIASES))["entries"]
        keys = aliases + transaction.stat(handle(RECORDS))["entries"]
        transaction.put(b"sequence", pack(">QQ", keys, keys), db=handle(STATE))
        transaction.put(b"aliases", pack(">Q", aliases), db=handle(STATE))
        transaction.delete(b"cursor", db=handle(STATE))
        if row := transaction.get(tables.RUNS, None, handle(CHECKPOINT)):
            # A generation's number is the time of its beginning, and a node would merge an old one at once.
            fresh: runs.Generations = {
                table: (replace(generation, number=int(time.time())),)
                for table, (generation,) in runs.decode(row).items()
            }
            transaction.put(tables.RUNS, runs.encode(fresh), db=handle(CHECKPOINT))


def expiry_rows(population: Population, minute: int) -> dict[bytes, bytes]:
    """Return the rows of the expiry index by which the triplets of a whole hour fall due in `minute`.

    Each triplet has a row of its own, because at a site's usual rate each check is a log entry of its own.
    """
    return {
        pack(">IQ", minute, number): b"".join(key for _, key, _ in population.rows(number))
        for number in population.expired
    }


def schedule(path: Path, rows: dict[bytes, bytes]) -> None:
    """Write these rows into the expiry index of the tables in `path`."""
    with opened(path) as environment, environment.write() as transaction:
        transaction.cursor(environment.database(EXPIRY, transaction)).putmulti(rows.items())
