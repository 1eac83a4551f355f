"""A wrapper for LMDB environments that translates LMDB's errors. This is the only module that imports `lmdb`.

* `StorageFull` means that the transaction was aborted and can safely be retried later. It is raised if the map is full,
  if disk space or quota is exhausted, or if the file system has less than `DISK_RESERVE_BYTES` free and the file lacks
  free pages for the transaction. The reserve is needed because LMDB reports a short write on a nearly full disk as EIO,
  just like a broken disk.
* `Rejected` means that LMDB cannot store a key or table, such as one from a received snapshot.
* `MissingPrivilege` means that this user may not write to the files, or that the file system is read-only.
* `StorageFailed` covers corrupt data and any other error. The contents of the disk are then unknown, and callers stop
  writing.

A transaction is durable once it commits: LMDB writes the pages, calls fdatasync, and writes the root page with O_DSYNC.
"""

import errno
import os
import resource
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import lmdb

from raftcluster.errors import MissingPrivilege, RaftclusterError, Rejected, StorageFailed, StorageFull, StorageRefusal
from raftcluster.internal import limits
from raftcluster.internal.system import forks
from raftcluster.internal.system.file_status import exists
from raftcluster.storage import disk
from raftcluster.storage.directory import sync_directory
from raftcluster.storage.pages import find_damage, is_truncated
from raftcluster.storage.read_ahead import ReadAhead

if TYPE_CHECKING:
    from lmdb import _Database

    type Database = _Database
    type Transaction = lmdb.Transaction[bytes]

LmdbError: Final = lmdb.Error

DATA: Final = "data.mdb"
LOCK: Final = "lock.mdb"
DRAFT_PREFIX: Final = "draft-"
SPARE_PAGE_BYTES: Final = 1 * limits.MIB
"""Minimum total size of the free pages left in the file after a transaction on a nearly full disk.

This margin accounts for recently freed pages, which LMDB cannot reuse yet.
"""

_draft_numbers: Final = count(1)
"""Source of unique draft names. py-lmdb refuses to open the same name twice, even after the file was renamed."""
_CORRUPT: Final = (lmdb.InvalidError, lmdb.CorruptedError, lmdb.VersionMismatchError, lmdb.PageNotFoundError)
_FULL: Final = (lmdb.MapFullError, lmdb.DiskError)
_UNSUITABLE: Final = (lmdb.BadValsizeError, lmdb.DbsFullError)
_FORMAT: Final[dict[str, Any]] = {"lib_version": 0}
"""Options that create new files in the LMDB 0.9 format, which `pages` reads. The default depends on the environment."""


def database_names(transaction: Transaction) -> list[str]:
    """Return the names of the databases visible to `transaction`.

    LMDB 1.0 stores each name with a trailing NUL, which is stripped.
    """
    return [key.removesuffix(b"\0").decode() for key in transaction.cursor().iternext(keys=True, values=False)]


def remove_drafts(path: Path) -> None:
    """Remove the files of unpublished drafts in `path`."""
    for file in path.glob(f"{DRAFT_PREFIX}*"):
        with suppress(OSError):  # If this fails, the next write will fail too and report the problem.
            file.unlink()


def _address_space() -> int:
    """Return this process's address space limit in bytes, or 0 if it is unlimited."""
    return max(0, resource.getrlimit(resource.RLIMIT_AS)[0])


def _file_bytes(env: lmdb.Environment) -> int:
    """Return the size of all pages of `env`, including the free ones."""
    return int((env.info()["last_pgno"] + 1) * env.stat()["psize"])


class Usage(NamedTuple):
    """The commit count and the file size of an LMDB environment."""

    commits: int
    """The number of transactions that have changed the file."""
    file_bytes: int
    """The size of all pages, including the free ones. It never decreases."""


class Environment:
    """An LMDB environment in its own directory.

    One thread writes, and any thread may read. `close` ends all transactions, so it may only be called while no other
    thread is in a call.
    """

    def __init__(self, path: Path, map_bytes: int, *, read_ahead: bool = True, is_draft: bool = False) -> None:
        """Open the environment at `path`, or create it.

        A *draft* is an empty environment next to the one at `path`, which it replaces on `publish`.

        Raises `StorageFailed` if the environment is damaged, `StorageFull` if even an empty one does not fit,
        `MissingPrivilege` if this user may not use it, and `StorageRefusal` if its directory cannot be created for
        another reason.
        """
        self.path = path
        self.is_closed = False
        self.on_write: Callable[[Environment], None] = lambda env: None
        """Called on the writing thread before each write transaction."""
        self.on_full: Callable[[Environment], None] = lambda env: None
        """Called on the writing thread after LMDB aborts a transaction because the file could not grow."""
        self._has_kernel_read_ahead = read_ahead
        self._data_file = path / (f"{DRAFT_PREFIX}{next(_draft_numbers)}" if is_draft else DATA)
        try:
            path.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            text = f"cannot create {path.name}/: {error.strerror}"
            if isinstance(error, PermissionError):
                raise MissingPrivilege(text, subject=str(path), remedy=f"run as the owner of {path.parent}") from error
            raise StorageRefusal(text, subject=str(path), remedy=f"check {path} and its disk") from error
        # The other environment, the threads and the heap need address space, too.
        self._env = self._open_lmdb(min(map_bytes, (_address_space() or 4 * map_bytes) // 4))
        try:
            sync_directory(path)  # LMDB syncs its files but not their directory entries.
            self.read_ahead = ReadAhead(self._data_file, self._env.stat()["psize"])
        except OSError as error:
            self._env.close()
            raise disk.failed(path, f"{path.name}/ cannot be synced: {error.strerror}") from error

    @contextmanager
    def write(self, *, reserve: bool = True) -> Iterator[Transaction]:
        """Yield a write transaction that commits durably when the block exits, or aborts if the block raises.

        With `reserve=False` the transaction may use the disk reserve. This is meant for transactions that free space.
        """
        needs_free_pages = reserve and not disk.has_space(self.path)
        try:
            self._env.reader_check()  # Readers of killed processes keep old pages from being reused.
            self.on_write(self)
            with self._env.begin(write=True) as transaction:
                if needs_free_pages:
                    self._check_free_pages(transaction)
                yield transaction
                if needs_free_pages:  # Only now do we know how many pages the transaction adds.
                    self._check_free_pages(transaction)
        except lmdb.Error as error:
            refusal = self.refusal(error)
            if isinstance(refusal, StorageFull):
                self.on_full(self)
            raise refusal from error

    def _check_free_pages(self, transaction: Transaction) -> None:
        """Raise `StorageFull` unless `transaction` fits into the file's free pages, with `SPARE_PAGE_BYTES` to spare.

        The error is also raised if the disk has too little space left even for reusing pages.
        """
        free_page_bytes = self.usage().file_bytes
        for name in database_names(transaction):
            stat = transaction.stat(self.database(name, transaction))
            free_page_bytes -= (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]) * stat["psize"]
        if free_page_bytes <= SPARE_PAGE_BYTES or not disk.has_space(self.path, disk.REUSE_RESERVE_SHARE):
            raise disk.full(self.path, "the file system is nearly full")

    def usage(self) -> Usage:
        """Return the usage as of the last commit. May be called from any thread."""
        return Usage(self._env.info()["last_txnid"], _file_bytes(self._env))

    def room_to_grow(self) -> int:
        """Return how many bytes the file can grow by before it reaches the disk reserve or the end of its map."""
        on_disk = disk.free_bytes(self.path) - limits.DISK_RESERVE_BYTES
        in_map: int = self._env.info()["map_size"] - _file_bytes(self._env)
        return max(0, min(on_disk, in_map))

    def read(self) -> Transaction:
        """Begin a read transaction on the latest durable state.

        The caller must abort the transaction. Only one thread at a time may use it.
        """
        return self._env.begin()

    @contextmanager
    def reading(self) -> Iterator[Transaction]:
        """Yield a read transaction that ends with the block. Raises `StorageFailed` for damaged pages."""
        try:
            with self._env.begin() as transaction:
                yield transaction
        except lmdb.Error as error:
            raise self.refusal(error) from error

    def database(self, name: str, transaction: Transaction | None = None) -> Database:
        """Return the handle of a named database, creating the database if necessary.

        The handle becomes invalid if `transaction` is aborted. Runs on the writing thread.
        """
        try:
            return self._env.open_db(name.encode(), txn=transaction)
        except lmdb.Error as error:
            raise self.refusal(error) from error

    def names(self) -> list[str]:
        """Return the names of all databases."""
        with self.reading() as transaction:
            return database_names(transaction)

    def publish(self) -> None:
        """Atomically and durably replace the files of the environment at `path` with this draft. Both stay open.

        LMDB resets its lock file when no process has it open, so a crash between the two renames is harmless.
        """
        try:
            os.replace(f"{self._data_file}-lock", self.path / LOCK)
            os.replace(self._data_file, self.path / DATA)
            sync_directory(self.path)
        except OSError as error:
            raise disk.failed(
                self.path, f"replacing the files in {self.path.name}/ failed: {error.strerror}"
            ) from error

    def close(self) -> None:
        """Close the environment. Idempotent."""
        self.is_closed = True
        self.read_ahead.close()
        self._env.close()

    def _open_lmdb(self, map_bytes: int) -> lmdb.Environment:
        data = str(self._data_file)
        is_draft = self._data_file.name != DATA
        _check_regular(self._data_file)
        try:
            env = lmdb.open(
                data if is_draft else str(self.path),
                subdir=not is_draft,
                map_size=map_bytes,
                max_dbs=limits.TABLES,
                max_spare_txns=1,
                readahead=self._has_kernel_read_ahead,
                mode=0o600,
                **({} if os.path.exists(data) and os.path.getsize(data) else _FORMAT),
            )
            env.reader_check()  # Readers of killed processes may have taken all slots of the lock file.
        except lmdb.Error as error:
            raise self.refusal(error) from error
        forks.close_on_exec(data)
        try:
            _extend_short_file(self._data_file, env)
        except OSError as error:
            env.close()
            raise disk.corrupt(self.path, f"its length is invalid: {error.strerror}") from error
        return env

    def refusal(self, error: lmdb.Error) -> RaftclusterError:
        """Translate an LMDB error into one of this library's errors. See the module docstring for their meanings."""
        return _refusal(self.path, error)


def peek(path: Path, database: str, keys: Sequence[bytes]) -> dict[bytes, bytes]:
    """Read the rows with the given keys from an environment that is not open, without creating or locking anything.

    A missing environment or database is treated as empty. Raises `OSError`, or the same errors as `Environment`.
    """
    file = path / DATA
    _check_regular(file)
    if not exists(file) or not file.stat().st_size:
        return {}
    # With no keys, LMDB reads none of the database's pages, so skip checking them: there may be many.
    if damage := find_damage(file, database if keys else None):
        raise disk.corrupt(path, f"{DATA} is damaged: {damage}")
    try:
        # If the map is too small, LMDB enlarges it to the size of the data.
        with lmdb.open(str(path), map_size=limits.MIB, readonly=True, lock=False, readahead=False, max_dbs=1) as env:
            if (length := file.stat().st_size) < _file_bytes(env):
                verdict = is_truncated(file)
                if verdict:
                    raise disk.corrupt(path, f"{DATA} is truncated: it has {length} of {_file_bytes(env)} bytes")
                if verdict is None:  # A short file of another format can only be read safely at its full length.
                    _extend_short_file(file, env)
            with env.begin() as transaction:
                handle = env.open_db(database.encode(), txn=transaction, create=False)
                return {key: value for key in keys if (value := transaction.get(key, db=handle)) is not None}
    except lmdb.NotFoundError:
        return {}
    except lmdb.Error as error:
        raise _refusal(path, error) from error


def _check_regular(file: Path) -> None:
    """Raise `StorageFailed` if the data file exists but is not a regular file. LMDB would block on a pipe."""
    if os.path.exists(file) and not os.path.isfile(file):
        raise disk.corrupt(file.parent, f"{DATA} is not a regular file")


def _extend_short_file(file: Path, env: lmdb.Environment) -> None:
    """If the file lacks its last pages, pad it with zeros. LMDB reports a zeroed page as corrupt if it reads one.

    Without the padding, reading the map past the end of the file would raise SIGBUS. See `is_truncated` for why a
    healthy file may be short.
    """
    size = _file_bytes(env)
    if file.stat().st_size < size:
        os.truncate(file, size)


def _refusal(path: Path, error: lmdb.Error) -> RaftclusterError:
    reason = str(error).removeprefix(str(path)).lstrip(": ")
    is_unmapped = isinstance(error, lmdb.MemoryError)
    if (is_unmapped or isinstance(error, lmdb.MapFullError)) and (limit_bytes := _address_space()):
        return (StorageFailed if is_unmapped else StorageFull)(
            f"{path.name}/ does not fit into its share of this process's address space of {limit_bytes} bytes",
            subject=str(path),
            remedy="raise that limit (ulimit -v, LimitAS=) and restart the node",
        )
    if isinstance(error, _FULL) or reason.endswith(os.strerror(errno.EDQUOT)):
        return disk.full(path, reason)
    if reason.endswith(os.strerror(errno.EIO)) and not disk.has_space(path):
        return disk.full(path, reason)
    if isinstance(error, _UNSUITABLE):
        return Rejected(f"{path.name}/ cannot store the data: {reason}", subject=str(path))
    if isinstance(error, _CORRUPT):
        return disk.corrupt(path, reason)
    if reason.endswith((os.strerror(errno.EACCES), os.strerror(errno.EPERM), os.strerror(errno.EROFS))):
        return disk.forbidden(path, reason)
    return disk.failed(path, f"writing {path.name}/ failed: {reason}")
