"""A node's data directory: creation, opening, locking, and durable, atomic file writes.

    VERSION        raftcluster-data 2; written last: a directory without it is incomplete
    LOCK           held with flock by the process that uses the directory; contains its pid
    node.json      the node's identity
    log/           segments of the replicated log
    tables/        LMDB environment of the state machines
    local/         LMDB environment of node-local values
    certificates/<generation>/{root.pem,node.pem,node.key}
    machines.json  the state machines that the node ran with; see `raftcluster.lifecycle.machine_record`
    receipts.json  what the members have acknowledged, and which are excluded;
                   see `raftcluster.consensus.rollback_detector`
    before.json    what existed before the directory was created; used when the cluster is destroyed
    folders.json   the names of the extensions' folders, so that `destroy` finds them without the application
    events.log     see docs/reference/events.md
    web/           the web server's certificate and secret; see docs/cluster/monitoring.md
    former/        data that was set aside; see `raftcluster.lifecycle.rejoin`
    merge/         data that the host has brought along; see `raftcluster.storage.unmerged`
    alarms.json    the announced alarms; see `raftcluster.node.alarms.ledger`
    failure.json   why the node last failed; see `raftcluster.lifecycle.last_failure`
    control.sock   the control socket
    read.sock      an optional socket for a group of users; with it, the directory has mode 0711
    change.sock    a second optional socket for a group, with the same effect on the mode
    workers.sock   the worker socket, unless the application has put it elsewhere

Node extensions may add folders of their own. `node_names` tells the node's entries from an operator's.

Directories are created with mode 0700 and files with 0600, because some of the files are private keys.
"""

import contextlib
import errno
import fcntl
import fnmatch
import json
import os
import shlex
import stat
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, BinaryIO, Final

from raftcluster.errors import (
    DataVersion,
    MissingPrivilege,
    RaftclusterError,
    StorageFailed,
    StorageFull,
    StorageRefusal,
)
from raftcluster.internal import failpoints
from raftcluster.internal.closing import closed_on_error, open_descriptor
from raftcluster.internal.limits import MIB
from raftcluster.internal.system import forks
from raftcluster.internal.system.directory_owner import RAN_AS_ROOT, as_caller, caller_identity, may_read
from raftcluster.internal.system.file_status import exists, is_dir, is_file
from raftcluster.internal.system.launcher import clearing_advice, reuse_command
from raftcluster.internal.system.standard_streams import fill_closed_streams
from raftcluster.internal.system.volumes import SYSTEM_NAMES, own_names

VERSION: Final = "raftcluster-data 2"

EVENTS: Final = "events.log"
BEFORE: Final = "before.json"
DESTROYED: Final = "destroyed"
"""Name of the folder for the records of destroyed clusters. `archive` returns its location."""
STARTED: Final = "STARTED"
"""Marker file in the data directory, showing that the node has run before and so must have a log."""
REMOVED: Final = "REMOVED"
"""Name of the file that a node writes when it learns that it was removed from its cluster."""
TEARDOWN_MARKER: Final = "DESTROYED"
"""Name of the file that exists from the start of a node's teardown to its end."""
LEAVE: Final = "leave.json"
"""Name of the file that exists while a node turns into a cluster of one. See `raftcluster.lifecycle.leaving`."""
MERGE: Final = "merge"
"""Name of the folder for data that the host has brought along, until it is merged. See `unmerged`."""

_SMALL_FILE_BYTES: Final = 64 * MIB
_FOLDERS: Final = ("log", "tables", "local", "certificates")
CORE_FOLDERS: Final = (*_FOLDERS, DESTROYED, "former", MERGE, "web")
"""All folders that a node may have, apart from those of its extensions and of an unfinished rejoin."""
_LEFTOVER_NAMES: Final = {
    *_FOLDERS,
    "LOCK",
    "node.json",
    BEFORE,
    f".{BEFORE}.new",
    ".VERSION.new",
    DESTROYED,
    "control.sock",
    "read.sock",
    "change.sock",
    "workers.sock",
}
"""Names that may be left behind by an interrupted `create`, or by a host killed while waiting for its cluster."""
EXTENSION_FOLDERS: Final = "folders.json"
NODE_PATTERNS: Final = (
    *sorted({*CORE_FOLDERS, *_LEFTOVER_NAMES} - {DESTROYED}),
    *("VERSION", STARTED, REMOVED, LEAVE, RAN_AS_ROOT),
    *("genesis", "statement", "snapshot.part", f"{EVENTS}*", "rejoin-*-*-*-*-*", ".*.new"),
    *("alarms.json", "audit.json", "audit-config.json", "failure.json", "firewall.json", EXTENSION_FOLDERS),
    *("join.json", "machines.json", "receipts.json", "recover.json", "rejoin.json", "request.json", "restore.json"),
    # Releases before 2.0 did not write `EXTENSION_FOLDERS`.
    *("maillog", "quarantine", "quarantine-former", "quarantine-index", "quarantine-unacknowledged"),
)
"""Shell patterns for all that a node writes to its directory, except its archive and its teardown marker."""

_NODE_FIELDS: Final[dict[str, type]] = {
    **dict.fromkeys(("node_id", "name", "cluster_id", "cluster", "founder", "product"), str),
    **dict.fromkeys(("listen", "advertise"), list),
    "lab": bool,
}
"""Required fields of node.json, and their types."""
_CREATION_REMEDY: Final = (
    "create a node in {} with `raftcluster init` or `raftcluster join`; "
    "a member that lost its data joins with a token from `members replace`"
)


class DataDirectory:
    """An open data directory. It is locked unless it was opened with `look`.

    As a context manager, it closes on exit and translates OS errors into this library's errors. May be used from any
    thread, but the caller must serialize writes to the same file.
    """

    def __init__(self, path: Path, lock: int | None) -> None:
        """Use `create`, `open`, `begin` or `look` instead of calling this directly."""
        self.path = path
        self.log = path / "log"
        self.tables = path / "tables"
        self.local = path / "local"
        self.events = path / EVENTS
        self.control_socket = path / "control.sock"
        self._lock = lock
        self._updating = threading.Lock()
        self._closed_in_forks = [f"{path.resolve()}/{name}" for name in ("log/", "tables/", "local/", EVENTS)]
        if lock is not None:
            forks.release(lock)
            forks.release_files(self._closed_in_forks)

    @classmethod
    def create(cls, path: str | os.PathLike[str]) -> DataDirectory:
        """Create the directory with its parents, and open it.

        Raises `StorageRefusal` if it is in use or not empty, `MissingPrivilege` if this user may not create it, and
        `StorageFull` if the disk is full.
        """
        root = Path(path)
        with refusals(root):
            made = [str(each.absolute()) for each in root.parents if not exists(each)]
            before = {"existed": exists(root), "made": made}
            root.mkdir(mode=0o700, parents=True, exist_ok=True)
            # Check before locking: not even the lock file may go into a directory with other content.
            _check_unused(root)
            directory = cls(root, _take_lock(root))
            with closed_on_error(directory):
                _check_unused(root)  # Another process may have created it in the meantime.
                for folder in _FOLDERS:
                    (root / folder).mkdir(mode=0o700, exist_ok=True)
                if not exists(root / BEFORE):
                    directory.write(BEFORE, json.dumps(before).encode())
                directory.write("VERSION", f"{VERSION}\n".encode())
                for folder_made in (root, *map(Path, directory.read_before().get("made", []))):
                    with as_caller():  # The owner may not be allowed to list the folders above.
                        sync_directory(folder_made.parent)
            return directory

    @classmethod
    def open(cls, path: str | os.PathLike[str]) -> DataDirectory:
        """Open and lock an existing directory.

        Raises `StorageRefusal` if there is none or it is in use, `DataVersion` if its format is unknown, and
        `MissingPrivilege` if this user may not use it.
        """
        root = Path(path)
        with refusals(root):
            check_version(root)
            return cls(root, _take_lock(root))

    @classmethod
    def begin(cls, path: str | os.PathLike[str], unfinished: Callable[[Path], bool]) -> DataDirectory:
        """Create the directory, or open the one that an interrupted attempt left behind.

        A directory counts as left behind if it holds no data yet (see `_is_new`), or if `unfinished` returns True for
        it. `unfinished` is called with the lock held. Raises the same errors as `create` and `open`.
        """
        root = Path(path)
        with refusals(root):
            if exists(root / TEARDOWN_MARKER):  # The next start would delete the new node.
                text = "the node was destroyed, but its teardown has not finished"
                raise StorageRefusal(text, subject=str(root), remedy=f"run {reuse_command(root)}, and try again")
            if not exists(root / "VERSION"):
                return cls.create(root)
            directory = cls.open(root)
            with closed_on_error(directory):
                if not unfinished(root) and not _is_new(root):
                    raise _exists_error(root)
            return directory

    @classmethod
    def look(cls, path: str | os.PathLike[str]) -> DataDirectory:
        """Open an existing directory without locking it, in order to read files while a node may be running in it.

        Raises `StorageRefusal` if there is no such directory.
        """
        root = Path(path)
        with refusals(root):
            found = is_file(root / "VERSION")
        if not found:
            raise StorageRefusal(
                "this is not a data directory", subject=str(root), remedy=f"specify another one than {root} with -C"
            )
        return cls(root, None)

    def add_folders(self, names: Iterable[str]) -> None:
        """Register additional folders whose open files are released in a forked child, like those of the log."""
        prefixes = [f"{self.path.resolve()}/{name}/" for name in names]
        self._closed_in_forks += prefixes
        forks.release_files(prefixes)

    def record_folders(self, names: Iterable[str]) -> None:
        """Add to the recorded names of the extensions' folders. Raises the same errors as `write`."""
        recorded = _recorded_folders(self.path)
        if added := set(names) - recorded:
            self.write(EXTENSION_FOLDERS, json.dumps({"folders": sorted(recorded | added)}).encode())

    def recorded_folders(self) -> set[str]:
        """Return the recorded names of the extensions' folders."""
        return _recorded_folders(self.path)

    def close(self) -> None:
        """Unlock the directory. Idempotent."""
        if self._lock is not None:
            # Closing is not enough: a process that was forked without Python's knowledge may share the descriptor.
            fcntl.flock(self._lock, fcntl.LOCK_UN)
            os.close(self._lock)
            self._lock = None
            forks.forget_files(self._closed_in_forks)

    def __enter__(self) -> DataDirectory:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.close()
        if isinstance(error, OSError) and error.errno and not isinstance(error, ConnectionError):
            with refusals(Path(error.filename) if isinstance(error.filename, str) else self.path):
                raise error

    def certificates(self, generation: int) -> Path:
        """Return the folder of a certificate generation, which may not exist."""
        return self.path / "certificates" / str(generation)

    def generations(self) -> list[int]:
        """Return the certificate generations that have a folder, in ascending order."""
        parent = self.path / "certificates"
        names = os.listdir(parent) if exists(parent) else []
        return sorted(int(name) for name in names if name.isdecimal())

    # --- files

    def write(self, name: str, data: bytes) -> None:
        """Write a file durably and atomically. `name` is its path relative to the data directory.

        Missing folders are created. Raises `StorageFull`, `StorageFailed` or `MissingPrivilege`, and `StorageRefusal`
        for any other OS error.
        """
        target = self.path / name
        with refusals(target):
            self.make_folder(target.parent)
            replace_file(target, data, has_failpoints=True)

    def remove(self, name: str) -> None:
        """Durably remove the file `name`. Raises the same errors as `write`."""
        target = self.path / name
        with refusals(target):
            target.unlink()
            sync_directory(target.parent)

    def read_node(self) -> dict[str, Any]:
        """Read node.json. Raises `StorageRefusal` when there is none, `StorageFailed` when it is damaged."""
        file = self.path / "node.json"
        node = read_object(file)
        if node is None:
            raise StorageRefusal(
                "the data directory does not belong to a node yet",
                subject=str(file),
                remedy=_CREATION_REMEDY.format(self.path),
            )
        check_node(node, file)
        return node

    def read_before(self) -> dict[str, Any]:
        """Return the contents of before.json, which records what existed before the directory was created.

        "existed" is whether the directory itself already existed. "made" lists the parent directories that `create`
        created, deepest first. If the file is missing, the directory is assumed to have existed. Raises `StorageFailed`
        if the file is damaged.
        """
        file = self.path / BEFORE
        before = read_object(file)
        if before is None:
            return {"existed": True}
        check_before(before, file)
        return before

    def write_node(self, node: Mapping[str, Any]) -> None:
        """Write node.json."""
        self.write("node.json", (json.dumps(node, indent=2, sort_keys=True) + "\n").encode())

    def update_node(self, **fields: Any) -> None:
        """Update the given fields of node.json. Thread-safe."""
        with self._updating:
            self.write_node({**self.read_node(), **fields})

    def make_folder(self, folder: Path) -> None:
        """Create a folder and its parents durably, if they are missing. Raises `OSError`."""
        if not is_dir(folder):
            self.make_folder(folder.parent)
            folder.mkdir(mode=0o700, exist_ok=True)
            sync_directory(folder.parent)


def check_version(root: Path) -> None:
    """Raise `StorageRefusal` or `DataVersion` unless `root` is a data directory in the supported format.

    May also raise `OSError`.
    """
    file = root / "VERSION"
    rewrite = f"if no later version has run here, recreate it: {shlex.join(['echo', VERSION])} > "
    rewrite += shlex.quote(str(file))
    try:
        version = _read_small_file(file).decode("utf-8", "replace")[:80].strip()
    except (FileNotFoundError, NotADirectoryError) as error:
        if exists(root / "node.json"):
            raise StorageRefusal("VERSION is missing", subject=str(root), remedy=rewrite) from error
        remedy = _CREATION_REMEDY.format(root)
        raise StorageRefusal("this is not a data directory", subject=str(root), remedy=remedy) from error
    if version != VERSION:
        other_version = f"install the version that wrote {root}"
        raise DataVersion(
            f"the data directory has the format {version!r}, but this program reads {VERSION!r}",
            subject=str(root),
            remedy=f"{file} is truncated, so {rewrite}" if VERSION.startswith(version) else other_version,
        )


def node_names(root: Path) -> set[str]:
    """Return the entries of a data directory that the node or its extensions have made. Raises `OSError`.

    The archive and the teardown marker are left out. A socket counts under any name, because a program may choose that.
    """
    names = own_names(root)
    matching = {name for pattern in NODE_PATTERNS for name in fnmatch.filter(names, pattern)}
    with os.scandir(root) as entries:
        sockets = {each.name for each in entries if _is_socket(each)}
    return (matching | sockets | (names & _recorded_folders(root))) - {DESTROYED, TEARDOWN_MARKER}


def _is_socket(entry: os.DirEntry[str]) -> bool:
    with contextlib.suppress(FileNotFoundError):  # A teardown may be running.
        return stat.S_ISSOCK(entry.stat(follow_symlinks=False).st_mode)
    return False


def _recorded_folders(root: Path) -> set[str]:
    """Return the names in `EXTENSION_FOLDERS`. A damaged file has none, so that it prevents no start or teardown."""
    with contextlib.suppress(RaftclusterError):
        if isinstance(names := (read_object(root / EXTENSION_FOLDERS) or {}).get("folders"), list):
            return set(map(str, names))
    return set()


def _occupying_names(root: Path) -> set[str]:
    """Return the entries that are in the way of a new node.

    Other people's files suggest that the wrong directory was named, unless a destroyed node has left them there.
    """
    absolute = root.absolute()
    had_node = os.path.isdir(absolute / DESTROYED) or os.path.isdir(f"{absolute}-{DESTROYED}")
    names = own_names(root)
    if had_node:
        names &= {*node_names(root), TEARDOWN_MARKER}
    return names - _LEFTOVER_NAMES


def _check_unused(root: Path) -> None:
    """Raise `StorageRefusal` if the directory has `_occupying_names`."""
    present = _occupying_names(root)
    if "VERSION" in present:
        raise _exists_error(root)
    if present:
        raise StorageRefusal(
            f"the directory is not empty: it contains {min(present)}",
            subject=str(root),
            remedy=f"choose another directory than {root}",
        )


def _is_new(root: Path) -> bool:
    """Return True if the directory holds no data yet.

    Its `_FOLDERS` must be empty. It may contain only VERSION, `_LEFTOVER_NAMES` (such as node.json) and the temporary
    files of unfinished writes.
    """
    names = _occupying_names(root) - {"VERSION"}
    return all(name.startswith(".") and name.endswith(".new") for name in names) and not any(
        entry for folder in _FOLDERS for entry in (root / folder).iterdir()
    )


def _exists_error(root: Path) -> StorageRefusal:
    text = "this is already a data directory"
    remedy = f"choose another directory than {root}, or delete its node with {reuse_command(root)}"
    if knows_removal(root):
        text += ", and its node was removed from its cluster"
        remedy = f"first {clearing_advice(reuse_command(root))}"
    return StorageRefusal(text, subject=str(root), remedy=remedy)


def has_run(directory: DataDirectory) -> bool:
    """Return True if a node has been started in this directory before."""
    return exists(directory.path / STARTED)


def knows_removal(root: Path) -> bool:
    """Return True if the node in `root` has learned that it was removed. A node that was down may not know yet."""
    return os.path.exists(root / REMOVED)


def files_below(folder: Path) -> list[Path]:
    """Return all files under `folder`, except those that belong to the file system itself.

    Raises `OSError` if a folder cannot be listed, whereas `Path.rglob` would treat it as empty.
    """

    def on_error(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):  # A folder may have been removed since it was listed.
            raise error

    files = []
    for where, folders, names in os.walk(folder, onerror=on_error):
        folders[:] = set(folders).difference(SYSTEM_NAMES)
        files += [Path(where, name) for name in names if name not in SYSTEM_NAMES]
    return sorted(files)


def open_file(file: str | os.PathLike[str], buffering: int = -1) -> BinaryIO:
    """Open a regular file for reading. `buffering` is that of `open`.

    Raises `OSError` on failure, or for any other kind of file, such as a pipe, on which a read would block.
    """
    descriptor = os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    opened = open(descriptor, "rb", buffering)  # noqa: SIM115 - The caller closes it.
    found = os.fstat(descriptor)
    if stat.S_ISREG(found.st_mode) and may_read(descriptor):
        return opened
    opened.close()
    if stat.S_ISREG(found.st_mode):
        raise OSError(errno.EACCES, os.strerror(errno.EACCES), os.fspath(file))
    raise OSError(errno.EINVAL, "not a regular file", os.fspath(file))


def read_file(file: Path) -> bytes:
    """Read a regular file. Raises `OSError`."""
    with open_file(file) as opened:
        return opened.read()


def _read_small_file(file: Path) -> bytes:
    """Like `read_file`, but raise `StorageFailed` for a file that is larger than any marker or JSON file of a node."""
    with open_file(file) as opened:
        if os.fstat(opened.fileno()).st_size > _SMALL_FILE_BYTES:
            raise damaged(file, f"it has more than {_SMALL_FILE_BYTES} bytes")
        return opened.read()


def replace_file(target: Path, data: bytes | bytearray, *, has_failpoints: bool = False) -> None:
    """Write the file `target` durably and atomically, with mode 0600. Raises `OSError`."""
    temporary = target.with_name(f".{target.name}.new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        if has_failpoints:
            failpoints.reach("file.rename.before")
        temporary.replace(target)
        if has_failpoints:
            failpoints.reach("file.rename.after")
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
    sync_directory(target.parent)


def read_object(file: Path) -> dict[str, Any] | None:
    """Return the JSON object in a file, or None if the file does not exist.

    Raises `StorageFailed` for any other content, and otherwise the same errors as `DataDirectory.write`.
    """
    with refusals(file):
        try:
            found = json.loads(_read_small_file(file))
        except FileNotFoundError:
            return None
        except (ValueError, RecursionError) as error:
            raise damaged(file, f"it is not JSON: {error}") from error
    if not isinstance(found, dict):
        raise damaged(file, "it is not a JSON object")
    return found


def check_node(node: Any, file: Path) -> None:
    """Check the content of a node.json, read from `file`. Raises `StorageFailed`."""
    if not isinstance(node, dict) or not all(isinstance(node.get(name), kind) for name, kind in _NODE_FIELDS.items()):
        raise damaged(file, "the node's identity is missing")
    for host, port in (each if len(each) == 2 else ("", "") for each in (node["listen"], node["advertise"])):
        if not isinstance(host, str) or type(port) is not int:
            raise damaged(file, "the node's address is missing")


def check_before(before: dict[str, Any], file: Path) -> None:
    """Check the content of a before.json, read from `file`. Raises `StorageFailed`."""
    made = before.get("made", [])
    if not isinstance(made, list) or not all(isinstance(each, str) for each in made):
        raise damaged(file, "the list of created folders is invalid")


def damaged(file: Path, why: str) -> StorageFailed:
    """Return the error for a damaged file."""
    return StorageFailed(
        f"{file.name} is damaged: {why}", subject=str(file), remedy=f"restore an intact copy of {file}"
    )


def archive(path: str | os.PathLike[str]) -> Path:
    """Return the folder for the tombstones and events of this data directory's destroyed clusters.

    The folder may not exist. It is normally next to the data directory, because the data directory is removed along
    with the cluster. It is inside the data directory instead if it already exists there, or if the outer folder is
    unusable: this user cannot create it or does not own it, or other users can write to it.
    """
    root = Path(path).absolute()
    beside = root.with_name(f"{root.name}-{DESTROYED}")
    inside = root / DESTROYED
    usable = (
        _is_private(beside, os.geteuid()) if exists(beside) else os.access(root.parent, os.W_OK, effective_ids=True)
    )
    return beside if usable and not is_dir(inside) else inside


def archive_of_root(path: str | os.PathLike[str]) -> Path | None:
    """If root is working as the directory's owner, return the `archive` that root has kept next to it, if any."""
    beside = Path(f"{Path(path).absolute()}-{DESTROYED}")
    return beside if caller_identity() and _is_private(beside, 0) else None


def neighbours(path: str | os.PathLike[str]) -> list[Path]:
    """Return the folders in which neighboring data directories keep the records of destroyed clusters (see `archive`).

    Folders that belong to another user, or that other users can write to, are skipped.
    """
    root = Path(path).absolute()
    try:
        found = [*root.parent.glob(f"*-{DESTROYED}"), *root.parent.glob(f"*/{DESTROYED}")]
    except OSError:
        return []
    return sorted(each for each in found if each != archive(root) and _is_private(each, os.geteuid()))


def _is_private(folder: Path, user: int) -> bool:
    try:
        found = folder.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == user and not found.st_mode & 0o022


def _take_lock(root: Path) -> int:
    """Lock the directory and return the lock's descriptor. If it is in use, raise `StorageRefusal` naming the pid."""
    fill_closed_streams()
    descriptor = os.open(root / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
    except BlockingIOError as error:
        holder = os.pread(descriptor, 20, 0).decode("ascii", "replace").strip() or "unknown"
        os.close(descriptor)
        raise StorageRefusal(
            f"the data directory is already used by process {holder}",
            subject=str(root),
            remedy=f"stop that process before you use {root}",
        ) from error
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def sync_directory(folder: Path) -> None:
    """Fsync `folder`, so that file creations, renames and removals in it are durable. Raises `OSError`."""
    with open_descriptor(folder, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        os.fsync(descriptor)


@contextlib.contextmanager
def refusals(path: Path) -> Iterator[None]:
    """Translate `OSError` into this library's errors, with `path` as the subject."""
    try:
        yield
    except OSError as error:
        reason = f"the file or folder {path.name} cannot be used: {error.strerror}"
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            remedy = f"run it with sudo, as the owner of {path}"
            if error.errno == errno.EROFS:
                remedy = f"make {path} writable"
            elif caller_identity():
                remedy = f"root works here as the node's user: check {path} for links and files that it cannot use"
            raise MissingPrivilege(reason, subject=str(path), remedy=remedy) from error
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise StorageFull(reason, subject=str(path), remedy=f"free disk space for {path}") from error
        if error.errno == errno.EIO:
            raise StorageFailed(reason, subject=str(path), remedy=f"check the disk of {path}") from error
        raise StorageRefusal(
            reason, subject=str(path), remedy=f"choose a usable directory in place of {path}"
        ) from error
