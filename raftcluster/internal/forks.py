"""Releases what a node has open in processes that are forked from it.

A forked process shares the open files of its parent. One that outlives the parent would keep the data directory locked,
ports bound, and clients waiting at connections that no thread serves.

In the child each of these descriptors becomes one of /dev/null. It is not just closed, because objects that the child
has inherited close their descriptors by number, which could be another file's by then. Nothing that the parent shares
is changed: there is no `shutdown`, `flock` or `epoll_ctl`. What remains are descriptors that only wake threads of the
parent; they hold nothing.

A server that forks in C, as uWSGI does, skips Python's hooks. What such a child can use calls `notice` first.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_descriptors: Final[dict[int, tuple[int, int]]] = {}
"""Maps each descriptor to the device and inode of its file.

Entries are not removed: a number that was reused has another inode.
"""
_paths: Final[set[str]] = set()
"""Files whose path begins with one of these are released, too."""
_listeners: Final[WeakKeyDictionary[Any, Callable[[Any], None]]] = WeakKeyDictionary()
_process = os.getpid()
"""The descriptors, paths and listeners belong to the process with this id."""
_releasing_process = _process
"""This is a child's id as soon as it has begun to release what it has inherited."""
_locks: Final[dict[int, threading.RLock]] = {}
"""Each process has its own lock, because one that is inherited may be held by a thread that does not exist."""


def release(descriptor: int) -> None:
    """Release `descriptor`, a socket or file, in processes that are forked from now on. Any thread may call this."""
    _watch()
    _descriptors[descriptor] = _file(descriptor)


def release_files(paths: Collection[str]) -> None:
    """Have a forked process release each open file whose real path begins with one of `paths`.

    This is for libraries such as LMDB, which do not tell their descriptors.
    """
    _watch()
    _paths.update(paths)


def forget_files(paths: Collection[str]) -> None:
    """Undo `release_files`."""
    _paths.difference_update(paths)


def on_fork(owner: T, listener: Callable[[T], None]) -> None:
    """Call `listener(owner)` in processes that are forked while `owner` exists. Any thread may call this."""
    _watch()
    _listeners[owner] = listener


def notice() -> None:
    """If this process is a fork that has not released what it has inherited, do that now. Any thread may call this."""
    global _process, _releasing_process
    process = os.getpid()
    if process == _process:
        return
    with _locks.setdefault(process, threading.RLock()):
        if _releasing_process != process:  # Otherwise another thread has done it, or a listener is calling.
            _releasing_process = process
            try:
                _release()
            finally:
                _process = process


def _watch() -> None:
    """Prepare for a new entry, which must not be taken for one of the parent's."""
    _register()
    notice()


@cache
def _register() -> None:
    os.register_at_fork(after_in_child=notice)


def _release() -> None:
    found = {*_known(), *_below(tuple(_paths))}
    _descriptors.clear()
    _paths.clear()
    if found:
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        for descriptor in found:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)
    for owner, listener in list(_listeners.items()):
        listener(owner)


def _known() -> Iterator[int]:
    for descriptor, file in _descriptors.items():
        with suppress(OSError):  # closed since
            if _file(descriptor) == file:
                yield descriptor


def _below(paths: tuple[str, ...]) -> Iterator[int]:
    if not paths:
        return
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # the descriptor of the listing itself
            if os.readlink(f"/proc/self/fd/{name}").startswith(paths):
                yield int(name)


def _file(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return status.st_dev, status.st_ino
