"""Releases a node's open files and sockets in forked child processes.

A forked child shares its parent's open files. A child that outlived the parent would keep the data directory locked,
ports bound, and clients waiting on connections that no thread serves.

In the child, each of these descriptors is redirected to /dev/null. It is not simply closed, because inherited objects
close their descriptors by number, and the number could belong to another file by then. Nothing that is shared with the
parent is changed: there is no `shutdown`, `flock` or `epoll_ctl`. Descriptors that were not registered stay open. They
include the sockets of DNS queries, and the descriptors that wake the parent's threads, which hold no resources.

A server that forks in C, as uWSGI does, skips Python's fork hooks. Any code that such a child can use therefore calls
`notice` first.
"""

import os
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache
from typing import Any, Final
from weakref import WeakKeyDictionary

_descriptors: Final[dict[int, tuple[int, int]]] = {}
"""The device and inode of each registered descriptor's file.

Entries are not removed when a file is closed. This is harmless: a reused descriptor number has a different inode.
"""
_paths: Final[set[str]] = set()
"""Path prefixes of additional open files to release."""
_listeners: Final[WeakKeyDictionary[Any, Callable[[Any], None]]] = WeakKeyDictionary()
_process = os.getpid()
"""The pid of the process that the descriptors, paths and listeners belong to."""
_releasing_process = _process
"""The pid of the last process that started to release its inherited descriptors."""
_locks: Final[dict[int, threading.RLock]] = {}
"""One lock per process, because an inherited lock may be held by a thread that does not exist in the child."""


def release(descriptor: int) -> None:
    """Register a socket or file descriptor to be released in forked children. May be called from any thread."""
    _watch()
    _descriptors[descriptor] = _file(descriptor)


def release_files(paths: Collection[str]) -> None:
    """Make forked children release every open file whose real path starts with one of `paths`.

    This is for libraries such as LMDB, which do not expose their descriptors.
    """
    _watch()
    _paths.update(paths)


def forget_files(paths: Collection[str]) -> None:
    """Undo `release_files`."""
    _paths.difference_update(paths)


def close_on_exec(path: str | os.PathLike[str]) -> None:
    """Set close-on-exec on the descriptors of a file that a library such as LMDB has opened without that flag.

    `os.system` and `os.posix_spawn` run no fork hooks, so their children would otherwise inherit the file.
    """
    with suppress(OSError):  # A chroot or sandbox may hide /proc.
        for descriptor in _descriptors_under((os.path.realpath(path),)):
            with suppress(OSError):  # Another thread has closed it since.
                os.set_inheritable(descriptor, False)


def on_fork[T](owner: T, listener: Callable[[T], None]) -> None:
    """Call `listener(owner)` in children that are forked while `owner` exists. May be called from any thread."""
    _watch()
    _listeners[owner] = listener


def notice() -> None:
    """In a forked child, release the inherited descriptors unless that has already been done. Thread-safe."""
    global _process, _releasing_process
    process = os.getpid()
    if process == _process:
        return
    with _locks.setdefault(process, threading.RLock()):
        if _releasing_process != process:  # Otherwise another thread did it, or this call is from a listener.
            _releasing_process = process
            try:
                _release()
            finally:
                _process = process


def _watch() -> None:
    """Prepare for a new registration, which must not be mistaken for one inherited from the parent."""
    _register()
    notice()


@cache
def _register() -> None:
    os.register_at_fork(after_in_child=notice)


def _release() -> None:
    found = {*_registered_descriptors(), *_descriptors_under(tuple(_paths))}
    _descriptors.clear()
    _paths.clear()
    if found:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        for descriptor in found:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)
    for owner, listener in list(_listeners.items()):
        listener(owner)


def _registered_descriptors() -> Iterator[int]:
    for descriptor, file in _descriptors.items():
        with suppress(OSError):  # It has been closed since.
            if _file(descriptor) == file:
                yield descriptor


def _descriptors_under(paths: tuple[str, ...]) -> Iterator[int]:
    if not paths:
        return
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # The descriptor used by `listdir` itself is already closed.
            if os.readlink(f"/proc/self/fd/{name}").startswith(paths):
                yield int(name)


def _file(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return status.st_dev, status.st_ino
