"""Keeps the keys of each finished run in a small file, so that a node starts without reading its runs.

A node needs the keys of all runs for their indexes before it can look up a row. The runs of a large table take hundreds
of megabytes, and their keys a tenth of that.

    tables/machine.table@N.keys             the keys of that run, as a msgpack array
    checkpoint "keys machine.table@N"       a digest of that file, and of what identifies the run

These files are only a cache, and are not synced. If one is missing or does not match its digest, the run is read.
"""

from __future__ import annotations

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
"""At most one file is written in this time, so that a flood of changes does not pay for all of its short-lived runs."""


class KeyFiles:
    """Reads and writes the key files in one folder. After the start, only the checkpoint thread uses it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._done: set[str] = set()
        """These runs have a valid file, or writing it has failed."""
        self._due_at = 0.0

    def read(self, transaction: Transaction, state: StoreState, generation: RunGeneration, run: str) -> Iterable[bytes]:
        """Return the keys of a run, from its file if that is valid."""
        with suppress(OSError):
            content = self._path(run).read_bytes()
            stored = transaction.get(_digest_key(run), None, state.handles[CHECKPOINT])
            if stored == _digest(transaction, state, generation, run, content):
                self._done.add(run)
                keys: list[bytes] = codec.unpack(content, limit_bytes=len(content))
                return keys
        return _read_run(transaction, state, run)

    def write_next(self, state: StoreState, now: float) -> None:
        """Write the file of one finished run that has none, if one is due. The last run of a generation may grow."""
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
        """Remove all files but the valid ones of the runs in `state`."""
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
    """Make the file of a run invalid, in the transaction that empties the run."""
    transaction.delete(_digest_key(run), db=state.handles[CHECKPOINT])


def _read_run(transaction: Transaction, state: StoreState, run: str) -> Iterable[bytes]:
    return state.env.read_ahead.along(runs.keys_of(transaction, state.handles[run]), transaction, run)


def _digest_key(run: str) -> bytes:
    return f"keys {run}".encode()


def _digest(transaction: Transaction, state: StoreState, generation: RunGeneration, run: str, content: bytes) -> bytes:
    """Return the digest of a file, which also covers the generation and LMDB's description of the run.

    That description has the run's root page and its numbers of rows and pages. Releases before 0.5 use a run again
    without removing its digest, which then no longer matches.
    """
    facts = [generation.number, transaction.stat(state.handles[run])["entries"], transaction.get(run.encode())]
    return hashlib.sha256(codec.pack(facts) + content).digest()
