"""Storage for node-local values, which never appear in the log, a snapshot or a backup."""

import threading
from collections.abc import Mapping
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.internal.closing import closed_on_error
from raftcluster.internal.system.file_status import exists
from raftcluster.storage.environment import Environment

if TYPE_CHECKING:
    from raftcluster.storage.environment import Database

VALUES: Final = "values"


class LocalDatabase:
    """The files of a `LocalStore`. Its creator must close it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.lock = threading.Lock()
        self._opened: tuple[Environment, Database] | None = None
        self._closed = False

    def has_begun(self) -> bool:
        """Return True if the database has ever been opened."""
        return self._opened is not None or exists(self._path / "data.mdb")

    def open(self) -> tuple[Environment, Database]:
        """Return the environment and its database, opening them on the first call. The caller holds `lock`."""
        if self._closed:
            raise Unavailable("the node is closed", subject=str(self._path))
        if self._opened is None:
            environment = Environment(self._path, limits.LOCAL_MAP_BYTES)
            with closed_on_error(environment):
                self._opened = environment, environment.database(VALUES)
        return self._opened

    def close(self) -> None:
        """Close the store permanently. Idempotent."""
        with self.lock:
            self._closed = True
            if self._opened is not None:
                self._opened[0].close()
                self._opened = None


class LocalStore:
    """A durable key-value store. Each write is durable when its call returns. The environment is opened on first use.

    Thread-safe: calls are serialized. Reads and writes may raise `StorageFull`, `StorageFailed` or `MissingPrivilege`,
    and raise `Unavailable` once the store is closed.
    """

    def __init__(self, database: LocalDatabase) -> None:
        self._backend = database

    @property
    def begun(self) -> bool:
        """Whether the store has ever been opened. If False, nothing was ever stored.

        Any other call creates the store's files, so check this before a read at startup.
        """
        return self._backend.has_begun()

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        with self._backend.lock:
            environment, values = self._backend.open()
            with environment.reading() as transaction:
                return transaction.get(key, db=values)

    def keys(self, prefix: bytes) -> list[bytes]:
        """Return the keys that begin with `prefix`, in order."""
        with self._backend.lock:
            environment, values = self._backend.open()
            with environment.reading() as transaction:
                cursor = transaction.cursor(db=values)
                keys = cursor.iternext(keys=True, values=False) if cursor.set_range(prefix) else ()
                return list(takewhile(lambda key: key.startswith(prefix), keys))

    def put(self, key: bytes, value: bytes) -> None:
        """Set `key` to `value`."""
        self.write({key: value})

    def write(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Write `rows` in one transaction. A value of None deletes the key."""
        with self._backend.lock:
            environment, values = self._backend.open()
            with environment.write() as transaction:
                for key, value in rows.items():
                    if value is None:
                        transaction.delete(key, db=values)
                    else:
                        transaction.put(key, value, db=values)

    def delete(self, key: bytes) -> bool:
        """Remove `key`, and return False if it was absent. This may use the disk reserve."""
        with self._backend.lock:
            environment, values = self._backend.open()
            with environment.write(reserve=False) as transaction:
                return transaction.delete(key, db=values)
