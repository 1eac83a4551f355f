"""The tables of a site that has run for months, put into the data directories of a new cluster.

Filling them through the cluster would take minutes for each sample. So they are written once, and copied. Like a busy
site's tables they have a full generation of runs, which the nodes must sweep while they are measured.

Some records have expired and are all due, so the nodes remove them at their fastest pace for as long as they are
measured. The other records are not in the expiry index.
"""

import os
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from struct import pack
from typing import Final, NamedTuple
from unittest.mock import patch

from benchmarks.support.paths import ROOT
from raftcluster.assembly.client import Client
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.lifecycle.backup.offline import wait_for_write
from raftcluster.mail.greylist.machine.expiry import DAY_MS, MINUTE_MS, ROW_KEYS
from raftcluster.mail.greylist.machine.record import FRESH
from raftcluster.mail.greylist.machine.rules import KEY_BYTES, key_of, pack_triplet
from raftcluster.storage import runs, tables, view
from raftcluster.storage.environment import DATA, Environment
from raftcluster.storage.ports import Changes, Chunk, Row, Unit

FOLDER: Final = ROOT / "build/bench/aged"
RECORDS: Final = "greylist.records"
ALIASES: Final = "greylist.aliases"
EXPIRY: Final = "greylist.expiry"
STATE: Final = "greylist.state"
EXPIRED: Final = "expired"
"""This file has the keys of the expired records and of their aliases, in the order of their arrival."""
MOST_EXPIRED: Final = 200_000
"""With their aliases, these records keep expiry busy for 25 minutes."""
ALIAS_EVERY: Final = 2
"""Every second record has an alias. That share is an assumption."""
SETTLED_SECONDS: Final = 3.0
SETTLED_CPU_SHARE: Final = 0.08
"""A node has read its tables once it uses less than this share of a core for `SETTLED_SECONDS`."""
_OWN_SEQUENCES: Final = 2**32
"""The rows of the expiry index that this module writes have lower sequence numbers than this."""


class Turnover(NamedTuple):
    """The keys that were added and removed during a sample and its warm-up. Aliases count like records."""

    arrived: int
    expired: int


def try_checkpoint(directory: Path) -> bool:
    """Have a node write its state to its tables, as it does for a backup.

    Returns False if it cannot do so yet, or if its features are not enabled yet.
    """
    with suppress(RaftclusterError):
        client = Client(directory / "control.sock")
        features = client.members.features()
        if features and all(feature.enabled for feature in features):
            return bool(list(client.stream("backup")))
    return False


@contextmanager
def _opened(path: Path) -> Iterator[tables.LmdbTableStore]:
    """Yield the store in `path`, which leaves its runs as they are."""
    with patch.object(tables, "CLOSE_SECONDS", 0), closing(tables.LmdbTableStore(path)) as store:
        yield store


def _write(store: tables.LmdbTableStore, unit: Unit) -> None:
    is_written = wait_for_write(store, partial(store.checkpoint, unit))
    assert is_written


def _records(triplets: int, expired: int) -> Iterator[Row]:
    now = int(time.time() * 1000)
    first = now - 3 * DAY_MS
    ended = FRESH.pack(first, first, now - DAY_MS, False, 1, b"aged", 1, 0)
    living = FRESH.pack(first, first, now + 30 * DAY_MS, True, 1, b"aged", 1, 1)
    for number in range(triplets):
        network = b"91.%d.%d.0/24" % (number % 251, number % 241)
        packed = pack_triplet(network, b"s%d@aged-mail.com" % number, b"r%d@example.test" % (number % 2_000))
        yield key_of(packed), (ended if number < expired else living) + packed


def _in_key_order(table: str, rows: Sequence[bytes]) -> Iterator[Chunk]:
    ordered = sorted(rows)
    for start in range(0, len(ordered), 4_096):
        yield table, [(row[:KEY_BYTES], row[KEY_BYTES:]) for row in ordered[start : start + 4_096]]


def template(triplets: int) -> Path:
    """Return the folder of the tables with this many triplets, and make it first if there is none."""
    finished = FOLDER / str(triplets)
    if finished.exists():
        return finished
    path = finished.with_suffix(".unfinished")
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir(parents=True)
    expired = min(MOST_EXPIRED, triplets)
    # Key and value are kept in one piece, which takes half the memory.
    records = [key + value for key, value in _records(triplets, expired)]
    aliases = [key_of(row) + row[:KEY_BYTES] for row in records[::ALIAS_EVERY]]
    with (path / EXPIRED).open("wb") as file:
        for number in range(expired):
            file.write(records[number][:KEY_BYTES])
            if number % ALIAS_EVERY == 0:
                file.write(aliases[number // ALIAS_EVERY][:KEY_BYTES])
    _fill(path, {ALIASES: aliases, RECORDS: records})
    return path.rename(finished)


def _fill(path: Path, rows_by_table: dict[str, list[bytes]]) -> None:
    """Write the tables, and their newest rows once more, into runs. They are left without a log index."""
    with _opened(path) as store:
        chunks = (chunk for table, rows in rows_by_table.items() for chunk in _in_key_order(table, rows))
        is_installed = wait_for_write(store, partial(store.install, 0, b"", chunks))
        assert is_installed
        for run in range(1, runs.DEFAULT.most_runs + 1):
            changes: dict[str, Changes] = {}
            for table, rows in rows_by_table.items():
                length = runs.DEFAULT.full_run(len(rows))
                if run <= runs.DEFAULT.full_runs(len(rows)):
                    changes[table] = {row[:KEY_BYTES]: row[KEY_BYTES:] for row in rows[-run * length :][:length]}
            _write(store, Unit(run, changes, b""))
    with closing(Environment(path, limits.TABLES_MAP_BYTES)) as environment, environment.write() as transaction:
        transaction.delete(view.INDEX, db=environment.database(view.CHECKPOINT, transaction))


def _whole_state(directory: Path) -> Unit:
    with _opened(directory / "tables") as store:
        snapshot = store.snapshot()
        assert snapshot is not None
        changes: dict[str, dict[bytes, bytes]] = defaultdict(dict)
        for table, rows in snapshot.chunks:
            changes[table].update(rows)
    return Unit(snapshot.index, changes, snapshot.anchor)


@dataclass(frozen=True)
class Age:
    """The aged tables of one case."""

    triplets: int

    def _keys(self) -> bytes:
        return (template(self.triplets) / EXPIRED).read_bytes()

    def _expiry_index(self) -> dict[bytes, bytes]:
        """Return the rows by which all expired keys are due now."""
        keys = self._keys()
        minute = int(time.time() * 1000) // MINUTE_MS
        size = ROW_KEYS * KEY_BYTES
        return {pack(">IQ", minute, start): keys[start : start + size] for start in range(0, len(keys), size)}

    def put_into(self, directories: Sequence[Path]) -> None:
        """Give these stopped nodes the aged tables, with the latest state that any of them has."""
        state = max(map(_whole_state, directories), key=lambda each: each.index)
        for directory in directories:
            shutil.copyfile(template(self.triplets) / DATA, directory / "tables" / DATA)
        os.sync()
        own = {
            b"sequence": pack(">QQ", _OWN_SEQUENCES, len(self._keys()) // KEY_BYTES),
            b"aliases": pack(">Q", self.triplets // ALIAS_EVERY),
            b"cursor": None,
        }
        changes = {**state.changes, EXPIRY: self._expiry_index(), STATE: {**state.changes.get(STATE, {}), **own}}
        for directory in directories:
            with _opened(directory / "tables") as store:
                _write(store, Unit(state.index, changes, state.anchor))

    def turnover(self, directory: Path) -> Turnover:
        """Return what the last checkpoint of this stopped node shows."""
        with _opened(directory / "tables") as store:
            rows = store.scan(EXPIRY, limit=sys.maxsize)
        left = sum(len(keys) for place, keys in rows if int.from_bytes(place[4:]) < _OWN_SEQUENCES) // KEY_BYTES
        indexed = sum(len(keys) for _, keys in rows) // KEY_BYTES
        return Turnover(arrived=indexed - left, expired=len(self._keys()) // KEY_BYTES - left)
