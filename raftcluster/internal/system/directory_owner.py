"""Lets a command that root runs work in a data directory with the rights of the directory's owner.

The owner controls every name in the directory, and every path that its files contain. So functions that work there run
under `as_owner`, and the kernel refuses whatever the owner could not have done itself. Only the effective ids change,
so root's own files (`as_caller`) and programs such as nft (`caller_identity`) stay within reach.

The ids belong to the whole process. They therefore change only inside `command_on`, which the command line enters in a
process of its own. In an application, `as_owner` does nothing.
"""

from __future__ import annotations

import ctypes
import os
import pwd
import stat
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import StorageRefusal
from raftcluster.internal.system.volumes import SYSTEM_NAMES, mount_points

_NO_GROUP: Final = 65_534
_CAPABILITY_VERSION_3: Final = 0x20080522
_CAP_DAC_READ_SEARCH: Final = 1 << 2


@dataclass(slots=True)
class _Command:
    directory: Path | None = None
    is_node_of_root: bool = False
    is_owner: bool = False
    # Whether root's right to read is kept, because the owner cannot reach the directory or the installation.
    reads_as_root: bool = False


class _Thread(threading.local):
    is_caller = False


_command: Final = _Command()
_thread: Final = _Thread()


@contextmanager
def command_on(directory: Path) -> Iterator[None]:
    """Declare that this process does nothing but run a command on `directory`, which enables `as_owner`."""
    _command.directory = directory
    _command.is_node_of_root = _has_keys_of_root(directory)  # Decided once, because a command may delete the keys.
    try:
        yield
    finally:
        _command.directory = None


@contextmanager
def as_owner() -> Iterator[None]:
    """Take the rights of the data directory's owner, if root runs a command on another user's directory.

    Also a decorator, and may be nested. Threads that are started inside must end inside. Do not call the node inside,
    which records who calls it, nor wait for an uninstallation, which cannot delete a user who has a process.
    """
    directory = _command.directory
    if directory is None or (owner := other_owner(directory)) is None:
        yield
        return
    if _command.is_node_of_root:  # The directory's owner cannot use this node's files, and must not get its keys.
        refuse_foreign_links(directory)
        yield
        return
    hand_over(directory)
    with ExitStack() as undo:
        try:
            undo.enter_context(_rights_of(owner, directory))
        except OSError:  # A container may deny root the capabilities for this.
            refuse_foreign_links(directory)
        yield


@contextmanager
def as_caller() -> Iterator[None]:
    """Give this thread root's access to files back, for a path that the directory's owner has no say in."""
    if not _command.is_owner or _thread.is_caller:
        yield
        return
    libc = ctypes.CDLL(None)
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


def may_read(file: os.stat_result) -> bool:
    """Return False for another user's file, if it may have opened only because `as_owner` kept root's right to read."""
    return not _command.reads_as_root or _thread.is_caller or file.st_uid == os.geteuid()


def other_owner(directory: Path) -> os.stat_result | None:
    """Return the status of `directory` if this process is root and the directory is another user's."""
    with suppress(OSError):  # The caller reports the error when it opens the directory.
        if os.geteuid() == 0 and (found := directory.stat()).st_uid != 0:
            return found
    return None


def hand_over(directory: Path) -> None:
    """Give the files that root has left in another user's data directory to that user, as the service's start does."""
    if other_owner(directory) is None or (_command.directory and _command.is_node_of_root):
        return
    with suppress(OSError), _opened(directory, os.O_DIRECTORY) as top:
        owner = os.fstat(top)
        if not _is_data_directory(set(os.listdir(top)).difference(SYSTEM_NAMES)):
            return
        mounts = mount_points()
        for _, folders, files, parent in os.fwalk(dir_fd=top):
            folders[:] = set(folders).difference(SYSTEM_NAMES)
            for name in {*folders, *files}.difference(SYSTEM_NAMES):
                # The descriptor pins the file, whose name the owner can give to another one at any time.
                with suppress(OSError), _opened(name, os.O_PATH | os.O_NOFOLLOW, parent) as entry:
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
            if not os.path.exists(path) or path.stat().st_uid != owner.st_uid:
                raise StorageRefusal(
                    f"{path} is another user's link to a file that is not theirs, so root does not follow it",
                    subject=str(path),
                    remedy=f"remove the link, or run the command as the owner of {directory}",
                )


def _is_data_directory(names: set[str]) -> bool:
    """Return True for the entries of a node or its remains. Other programs have a VERSION or a LOCK, too."""
    if "DESTROYED" in names or names <= {"destroyed", "LOCK"}:
        return True
    return len(names & {"LOCK", "node.json", "before.json", "certificates", "tables"}) >= 3


def _has_keys_of_root(directory: Path) -> bool:
    """Return True if the node in another user's `directory` is root's.

    The owner can rename any folder of root there, such as lost+found, but cannot put a certificate into it.
    """
    if other_owner(directory) is None:
        return False
    with (
        suppress(OSError),
        _opened(directory, os.O_DIRECTORY) as top,
        _opened("certificates", os.O_DIRECTORY | os.O_NOFOLLOW, top) as folder,
    ):
        found = os.fstat(folder)
        if found.st_uid == 0 and not found.st_mode & 0o022:
            return any(each.lstat().st_uid == 0 for each in Path(f"/proc/self/fd/{folder}").glob("[0-9]*/node.*"))
    return False


@contextmanager
def _rights_of(owner: os.stat_result, directory: Path) -> Iterator[None]:
    installation = _installation_paths()
    try:
        account = pwd.getpwuid(owner.st_uid)
        group = account.pw_gid
        groups = os.getgrouplist(account.pw_name, group)
    except KeyError:  # The user of a container has no account on the host.
        group = owner.st_gid or _NO_GROUP
        groups = []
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
            _command.reads_as_root = not is_readable or not os.path.exists(directory)
            _keep_right_to_read()
            yield
        finally:
            _command.is_owner = _command.reads_as_root = False


def _installation_paths() -> list[str]:
    """Return files and folders that a user can read if that user can also import the rest of the program."""
    loaded = [each.__dict__.get("__file__") for each in list(sys.modules.values()) if hasattr(each, "__dict__")]
    return [each for each in (*sys.path, *loaded) if isinstance(each, str) and os.path.exists(each)]


def _keep_right_to_read() -> None:
    """If the command needs it, let this thread and those that it starts read any file, but write only as the owner."""
    if not _command.reads_as_root:
        return
    libc = ctypes.CDLL(None)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # Effective, permitted and inheritable, for each half of the capabilities.
    if libc.capget(header, sets) == 0:
        sets[0] = _CAP_DAC_READ_SEARCH
        if libc.capset(header, sets) == 0:
            return
    raise PermissionError("this process lacks CAP_DAC_READ_SEARCH")


@contextmanager
def _opened(path: str | Path, flags: int, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, flags | os.O_CLOEXEC, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
