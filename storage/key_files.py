"""Caches the keys of each finished run in a small file, so that a node can start without reading its runs.

Before a node can look up a row, it needs the keys of all runs to build their indexes. The runs of a large table take
hundreds of megabytes, and their keys a tenth of that.

    tables/machine.table@N.keys             the keys of that run, as a msgpack array
    checkpoint "keys machine.table@N"       a digest of that file and of the run's identity

These files are only a cache and are not fsynced. If one is missing or does not match its digest, the run itself is
read.
"""

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftcluster import codec
from raftcluster.errors import StorageFull
from raftcluster.storage import disk, runs
from raftcluster.storage.runs import RunGeneration
from raftcluster.storage.view import CHECKPOINT, StoreState

if TYPE_CHECKING:
    from raftcluster.storage.environment import Transaction

SUFFIX: Final = ".keys"
WRITE_INTERVAL: Final = 2.0
"""Minimum interval between key file writes, in seconds.

It keeps a burst of changes from writing a file for every short-lived run.
"""


class KeyFiles:
    """Reads and writes the key files in one folder. After startup, only the checkpoint thread uses it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        # Runs that have a valid file, or whose file could not be written.
        self._done: set[str] = set()
        self._due_at = 0.0

    def read(self, transaction: Transaction, state: StoreState, generation: RunGeneration, run: str) -> Iterable[bytes]:
        """Return the keys of a run, from its key file if the file is valid."""
        with suppress(OSError):
            content = self._path(run).read_bytes()
            stored = transaction.get(_digest_key(run), None, state.handles[CHECKPOINT])
            if stored == _digest(transaction, state, generation, run, content):
                self._done.add(run)
                keys: list[bytes] = codec.unpack(content, limit_bytes=len(content))
                return keys
        return _read_run(transaction, state, run)

    def write_next(self, state: StoreState, now: float) -> None:
        """If a write is due, write one missing key file. Skip the last run of each generation, which may still grow."""
        if now < self._due_at:
            return
        self._due_at = now + WRITE_INTERVAL
        if not disk.has_space(self._folder):
            return
        for generations in state.generations.values():
            for generation in reversed(generations):
                for run in generation.runs[:-1]:
                    if run not in self._done:
                        self._write(state, generation, run)
                        return

    def remove_others(self, state: StoreState) -> None:
        """Remove all key files except the valid ones for the runs in `state`."""
        self._done &= {run for found in state.generations.values() for each in found for run in each.runs}
        with suppress(OSError):
            for file in self._folder.glob(f"*{SUFFIX}"):
                if file.stem not in self._done:
                    file.unlink()

    def _write(self, state: StoreState, generation: RunGeneration, run: str) -> None:
        self._done.add(run)
        with suppress(OSError, StorageFull), state.env.write() as transaction:
            content = codec.pack(list(_read_run(transaction, state, run)))
            self._path(run).touch(mode=0o600)
            self._path(run).write_bytes(content)
            digest = _digest(transaction, state, generation, run, content)
            transaction.put(_digest_key(run), digest, db=state.handles[CHECKPOINT])

    def _path(self, run: str) -> Path:
        return self._folder / f"{run}{SUFFIX}"


def forget_run(transaction: Transaction, state: StoreState, run: str) -> None:
    """Invalidate a run's key file, as part of the transaction that empties the run."""
    transaction.delete(_digest_key(run), db=state.handles[CHECKPOINT])


def _read_run(transaction: Transaction, state: StoreState, run: str) -> Iterable[bytes]:
    return state.env.read_ahead.along(runs.keys_of(transaction, state.handles[run]), transaction, run)


def _digest_key(run: str) -> bytes:
    return f"keys {run}".encode()


def _digest(transaction: Transaction, state: StoreState, generation: RunGeneration, run: str, content: bytes) -> bytes:
    """Return the digest of a key file, which also covers the generation and LMDB's metadata for the run.

    The metadata includes the run's root page and its row and page counts. Releases before 0.5 reuse a run without
    removing its digest, which then no longer matches.
    """
    metadata = [generation.number, transaction.stat(state.handles[run])["entries"], transaction.get(run.encode())]
    return hashlib.sha256(codec.pack(metadata) + content).digest()
