"""Lets a command that root runs work in a data directory with the rights of the directory's owner.

The owner controls every name in the directory, and every path that its files contain. So functions that work there run
under `as_owner`, and the kernel refuses whatever the owner could not have done itself. Only the effective ids change,
so root's own files (`as_caller`) and programs such as nft (`caller_identity`) stay within reach.

"The owner" is the user who runs the node. If a directory is shared through its group, that need not be the user to whom
the top folder belongs.

The ids belong to the whole process. They therefore change only inside `command_on`, which the command line enters in a
process of its own. In an application, `as_owner` does nothing.
"""

# Only a command that takes another user's rights needs it. See `_libc`.
__lazy_modules__ = ["ctypes"]

import ctypes
import os
import pwd
import shlex
import stat
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import StorageRefusal
from raftcluster.internal.closing import open_descriptor
from raftcluster.internal.system.volumes import SYSTEM_NAMES, mount_points

RAN_AS_ROOT: Final = "RAN_AS_ROOT"
"""Marker file: root ran the node last, although `hand_over` has since given its files to the directory's owner."""

_NO_GROUP: Final = 65_534
_CAPABILITY_VERSION_3: Final = 0x20080522
_CAP_DAC_READ_SEARCH: Final = 2
_PR_CAPBSET_READ: Final = 23

_SIGNS_OF_A_NODE: Final = {"certificates": "[0-9]*/node.*", "tables": "data.mdb", "destroyed": "*.events.log"}
"""Folders whose owner runs the node, each with a file that it must contain. A damaged or destroyed node lacks some."""
_CORE_FILES: Final = ("*", "certificates/*", "certificates/*/*", "log/*", "tables/*", "local/*", "destroyed/*")
"""The files that any command may read. They are few, whereas an extension's folder may have any number."""
_WRITTEN_AT_START: Final = ("STARTED", "certificates/*", "log/*", "tables/*", "local/*")
"""Files of which a node creates or replaces at least one whenever it starts. No other command leaves them to root."""


@dataclass(slots=True)
class _Command:
    directory: Path | None = None
    # The result of `_find_node_folder` when the command began, because the command may delete that folder.
    node_folder: os.stat_result | None = None
    is_owner: bool = False
    # Whether root's right to read is kept, because the owner cannot read all that the command needs.
    reads_as_root: bool = False
    # The real path of the directory, while `as_reader` may read the files that root has left there.
    readable_folder: Path | None = None


class _Thread(threading.local):
    is_caller = False


_command: Final = _Command()
_thread: Final = _Thread()


@contextmanager
def command_on(directory: Path) -> Iterator[None]:
    """Declare that this process does nothing but run a command on `directory`, which enables `as_owner`."""
    _command.directory = directory
    _command.node_folder = _find_node_folder(directory)
    try:
        yield
    finally:
        _command.directory = None


@contextmanager
def as_owner() -> Iterator[None]:
    """Take the rights of the data directory's owner, if root runs a command on another user's directory.

    The owner first gets the files that root has left there. Work that changes nothing uses `as_reader` instead.

    Also a decorator, and may be nested. Threads that are started inside must end inside. Do not call the node inside,
    which records who calls it, nor wait for an uninstallation, which cannot delete a user who has a process.
    """
    if _command.directory:
        hand_over(_command.directory)
    with _owner_or_link_check():
        yield


@contextmanager
def as_reader(*patterns: str, locks: bool = False) -> Iterator[None]:
    """Like `as_owner`, but read the files that root has left in the directory without giving them away.

    Args:
        patterns: Globs for the files that the work reads besides `_CORE_FILES`.
        locks: Whether the work locks the directory and its tables, which needs the right to write to them. Then files
            of root are handed over after all. The same goes for a container that denies root's right to read.
    """
    directory = _command.directory
    readable_folder = None
    if directory and _owner(directory) and _has_files_of_root(directory.resolve(), (*_CORE_FILES, *patterns)):
        if locks or _libc().prctl(_PR_CAPBSET_READ, ctypes.c_ulong(_CAP_DAC_READ_SEARCH)) != 1:
            hand_over(directory)
        else:
            readable_folder = directory.resolve()
    with _owner_or_link_check(readable_folder):
        yield


@contextmanager
def as_caller() -> Iterator[None]:
    """Give this thread root's access to files back, for a path that the directory's owner has no say in."""
    if not _command.is_owner or _thread.is_caller:
        yield
        return
    libc = _libc()
    try:
        _thread.is_caller = True
        libc.setfsuid(0)
        libc.setfsgid(os.getgid())
        yield
    finally:
        libc.setfsgid(os.getegid())
        libc.setfsuid(os.geteuid())
        _keep_right_to_read()
        _thread.is_caller = False


def caller_identity() -> dict[str, Any]:
    """Return the options with which `subprocess` runs a program as the command's caller, also under `as_owner`."""
    return {"user": 0, "group": os.getgid()} if _command.is_owner else {}


def may_read(descriptor: int) -> bool:
    """Return False for another user's file, if it may have opened only because root's right to read was kept.

    Under `as_reader`, such a file is allowed if its only name is in the data directory.
    """
    if not _command.reads_as_root or _thread.is_caller or (file := os.fstat(descriptor)).st_uid == os.geteuid():
        return True
    return file.st_nlink <= 1 and _command.readable_folder in Path(f"/proc/self/fd/{descriptor}").readlink().parents


def other_owner(directory: Path) -> os.stat_result | None:
    """Return the status of `directory` if this process is root and the directory is another user's."""
    with suppress(OSError):  # The caller reports the error when it opens the directory.
        if os.geteuid() == 0 and (found := directory.stat()).st_uid != 0:
            return found
    return None


def would_lock_out_owner(directory: Path) -> bool:
    """Return True if this process is root, and a node that it ran would leave files that the node's user cannot use.

    That is not so if root ran the node last. Such a node must keep starting.
    """
    if _owner(directory) is None or os.path.lexists(directory / RAN_AS_ROOT):
        return False
    return not _has_files_of_root(directory.resolve(), _WRITTEN_AT_START)


def note_start_by_owner(directory: Path) -> None:
    """Delete the marker `RAN_AS_ROOT`, unless it is root that starts the node in another user's directory."""
    if _owner(directory) is None:
        with suppress(OSError):  # A stale marker only turns a refusal into an alarm.
            (directory / RAN_AS_ROOT).unlink()


def check_may_run_node(directory: Path) -> None:
    """Raise `StorageRefusal` if `would_lock_out_owner`."""
    if would_lock_out_owner(directory):
        raise StorageRefusal(
            "the data directory belongs to another user, who could not use the files that root's node would write",
            subject=str(directory),
            remedy=owner_remedy(directory),
        )


def owner_remedy(directory: Path) -> str:
    """Return the advice for root, who runs a node in another user's directory."""
    return f"run the node as that user, or give it to root: chown -R root: {shlex.quote(f'{directory}/')}"


def hand_over(directory: Path) -> None:
    """Give the files that root has left in another user's data directory to that user, as the service's start does."""
    if (owner := _owner(directory)) is None:
        return
    with suppress(OSError), open_descriptor(directory, os.O_DIRECTORY) as top:
        if os.fstat(top).st_uid != owner.st_uid and not _is_shared(os.fstat(top)):  # The path leads elsewhere by now.
            return
        names = set(os.listdir(top)).difference(SYSTEM_NAMES)
        if not _is_data_directory(names):
            return
        if "STARTED" in names and _has_files_of_root(directory.resolve(), _WRITTEN_AT_START):
            with suppress(OSError):  # With O_EXCL, no link is followed.
                os.close(os.open(RAN_AS_ROOT, os.O_CREAT | os.O_EXCL, 0o600, dir_fd=top))
        mounts = mount_points()
        for _, folders, files, parent in os.fwalk(dir_fd=top):
            folders[:] = set(folders).difference(SYSTEM_NAMES)
            for name in {*folders, *files}.difference(SYSTEM_NAMES):
                # The descriptor pins the file, whose name the owner can give to another one at any time.
                with suppress(OSError), open_descriptor(name, os.O_PATH | os.O_NOFOLLOW, parent) as entry:
                    found = os.fstat(entry)
                    if found.st_uid != owner.st_uid and os.readlink(f"/proc/self/fd/{entry}") in mounts:
                        folders[:] = [each for each in folders if each != name]
                        continue
                    has_one_name = stat.S_ISREG(found.st_mode) and found.st_nlink == 1
                    if found.st_uid == 0 and (has_one_name or stat.S_ISDIR(found.st_mode)):
                        os.chown(f"/proc/self/fd/{entry}", owner.st_uid, owner.st_gid)


def refuse_foreign_links(directory: Path, paths: Iterable[Path] | None = None) -> None:
    """Raise `StorageRefusal` if the directory's owner has a link there that leads to anything but its own files.

    This is for work that must be done as root. It is weaker than `as_owner`, because it misses a link that is made
    later. `paths` limits the check to these entries.
    """
    if (owner := other_owner(directory)) is None:
        return
    for path in directory.rglob("*") if paths is None else paths:
        with suppress(FileNotFoundError, NotADirectoryError):
            found = path.lstat()
            if not stat.S_ISLNK(found.st_mode) or found.st_uid == 0:
                continue
            if not os.path.exists(path) or path.stat().st_uid not in (owner.st_uid, found.st_uid):
                raise StorageRefusal(
                    f"{path.name} is another user's link to a file that is not theirs, so root does not follow it",
                    subject=str(path),
                    remedy=f"remove {path}, or run the command as the owner of {directory}",
                )


def _is_data_directory(names: set[str]) -> bool:
    """Return True for the entries of a node or its remains. Other programs have a VERSION or a LOCK, too."""
    if "DESTROYED" in names or names <= {"destroyed", "LOCK"}:
        return True
    return len(names & {"LOCK", "node.json", "before.json", "certificates", "tables"}) >= 3


def _owner(directory: Path) -> os.stat_result | None:
    """Return the status of a folder of the node's user, or None unless this process is root and that user is not."""
    with suppress(OSError):  # The caller reports the error when it opens the directory.
        if os.geteuid() == 0:
            top = directory.stat()
            found = (_command.node_folder if _command.directory else _find_node_folder(directory)) or top
            return found if found.st_uid != 0 else None
    return None


def _find_node_folder(directory: Path) -> os.stat_result | None:
    """Return the status of a folder in `directory` that shows who runs the node, if that may not be the top's owner.

    Anyone who can write to the directory can rename another user's folder there, such as lost+found, but cannot put a
    node's file into it. Only the keys make a node root's, because root may have left other files in anyone's node.
    """
    for name, pattern in _SIGNS_OF_A_NODE.items():
        with (
            suppress(OSError),
            open_descriptor(directory, os.O_DIRECTORY) as top,
            open_descriptor(name, os.O_DIRECTORY | os.O_NOFOLLOW, top) as folder,
        ):
            found = os.fstat(folder)
            is_candidate = name == "certificates" if found.st_uid == 0 else _is_shared(os.fstat(top))
            file_owners = (each.lstat().st_uid for each in Path(f"/proc/self/fd/{folder}").glob(pattern))
            if is_candidate and not found.st_mode & 0o022 and found.st_uid in file_owners:
                return found
    return None


def _is_shared(top: os.stat_result) -> bool:
    """Return True if other users can run a node in this folder. One like /tmp must never count as theirs."""
    return bool(top.st_mode & 0o022) and not (top.st_uid == 0 and top.st_mode & stat.S_ISVTX)


def _has_files_of_root(real_directory: Path, patterns: Iterable[str]) -> bool:
    """Return True if a glob matches an entry of root that is not behind a link. Opens no file."""
    for pattern in patterns:
        with suppress(OSError):  # The caller reports a folder that cannot be listed.
            for path in real_directory.glob(pattern):
                with suppress(FileNotFoundError):  # The node may be running.
                    is_of_root = path.name not in SYSTEM_NAMES and path.lstat().st_uid == 0
                    if is_of_root and os.path.realpath(path) == str(path):
                        return True
    return False


@contextmanager
def _owner_or_link_check(readable_folder: Path | None = None) -> Iterator[None]:
    """Take the owner's rights, or check the directory's links if the command has to stay root."""
    with ExitStack() as undo:
        if directory := _command.directory:
            if owner := _owner(directory):
                with suppress(OSError):  # A container may deny root the capabilities for this.
                    undo.enter_context(_rights_of(owner, directory, readable_folder))
            refuse_foreign_links(directory)  # Does nothing unless the process is still root.
        yield


@contextmanager
def _rights_of(owner: os.stat_result, directory: Path, readable_folder: Path | None) -> Iterator[None]:
    _libc()  # Import it as root, because the owner may be unable to read it.
    installation = _installation_paths()
    try:
        account = pwd.getpwuid(owner.st_uid)
        group = account.pw_gid
        groups = os.getgrouplist(account.pw_name, group)
    except KeyError:  # The user of a container has no account on the host.
        group = owner.st_gid or _NO_GROUP
        groups = []
    top = directory.stat()
    if top.st_uid != owner.st_uid and top.st_mode & stat.S_IWGRP:
        groups.append(top.st_gid)  # The node may get this group from its unit or container instead of its account.
    former_group, former_groups = os.getegid(), os.getgroups()
    with ExitStack() as undo:
        os.setgroups(groups)
        undo.callback(os.setgroups, former_groups)
        os.setegid(group)
        undo.callback(os.setegid, former_group)
        os.seteuid(owner.st_uid)
        undo.callback(os.seteuid, 0)
        _command.is_owner = True
        try:
            is_readable = all(os.access(each, os.R_OK, effective_ids=True) for each in installation)
            _command.readable_folder = readable_folder
            _command.reads_as_root = readable_folder is not None or not is_readable or not os.path.exists(directory)
            _keep_right_to_read()
            yield
        finally:
            _command.is_owner = _command.reads_as_root = False


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def _installation_paths() -> list[str]:
    """Return files and folders that a user can read if that user can also import the rest of the program."""
    loaded = [each.__dict__.get("__file__") for each in list(sys.modules.values()) if hasattr(each, "__dict__")]
    return [each for each in (*sys.path, *loaded) if isinstance(each, str) and os.path.exists(each)]


def _keep_right_to_read() -> None:
    """If the command needs it, let this thread and those that it starts read any file, but write only as the owner."""
    if not _command.reads_as_root:
        return
    libc = _libc()
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # Effective, permitted and inheritable, for each half of the capabilities.
    if libc.capget(header, sets) == 0:
        sets[0] = 1 << _CAP_DAC_READ_SEARCH
        if libc.capset(header, sets) == 0:
            return
    raise PermissionError("this process lacks CAP_DAC_READ_SEARCH")
