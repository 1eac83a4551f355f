"""A directory on a disk that loses unsynced data.

The model knows what a process sees in the directory, what a crash would leave of it, and when the crash comes.

The functions of `os` are replaced for one directory and its descriptors. The files are real, and hold what a process
sees. Beside them the model keeps what is durable, which is no more than POSIX promises: each part of a page that was
written since its file's last sync may or may not reach the disk, and so may each name that has changed since the
directory's last sync. A seed decides everything. All calls must come from one thread.
"""

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, Literal, NamedTuple

import pytest

PAGE = 4096
SECTOR = 512

DiskState = Literal["healthy", "full", "broken", "no descriptors"]


FAULTY = ("full", "broken")


class ProcessCrashed(BaseException):
    """The simulated process has crashed. None of its later calls has any effect."""


@dataclass(eq=False)
class _File:
    """An inode."""

    visible: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    dirty: set[int] = field(default_factory=set)
    """The pages that may not be durable. A failed sync marks pages as clean even if they were not written."""

    def flush(self, start: int, stop: int) -> None:
        """Make this range of bytes durable."""
        stop = min(stop, len(self.visible))
        if len(self.durable) < stop:
            self.durable.extend(bytes(stop - len(self.durable)))
        self.durable[start:stop] = self.visible[start:stop]


class _NameChange(NamedTuple):
    """A change to the directory: `new` is created, `old` is removed, or both."""

    file: _File
    old: str | None
    new: str | None

    def apply(self, names: dict[str, _File]) -> None:
        if self.old is not None and names.get(self.old) is self.file:
            del names[self.old]
        if self.new is not None:
            names[self.new] = self.file


class Disk:
    """Simulates the disk under `folder`, which must be empty at first."""

    def __init__(self, folder: Path, rng: Random) -> None:
        self.folder, self._rng = folder, rng
        self.state: DiskState = "healthy"
        """When the disk is full or broken, writes and syncs fail at random. Without descriptors, opens do."""
        self.calls_until_crash = -1
        """The process crashes during the call that counts this down to zero. If it is negative, there is no crash."""
        self.crashes = 0
        self.tear_sizes: tuple[int, ...] = (SECTOR, PAGE)
        """An interrupted write is torn at a multiple of one of these sizes."""
        self._names: dict[str, _File] = {}
        self._durable: dict[str, _File] = {}
        self._changes: list[_NameChange] = []
        self._open: dict[int, tuple[_File | None, bool]] = {}
        """For each descriptor, its file (None for the directory) and whether it has `O_DSYNC`."""
        self._dead = False
        self._real: dict[str, Callable[..., Any]] = {}

    def install(self, patch: pytest.MonkeyPatch) -> None:
        """Replace the functions of `os`."""
        for name in ("open", "close", "write", "pwrite", "fsync", "rename", "unlink", "statvfs"):
            self._replace(patch, name, getattr(self, f"_{name}_"))

    def _replace(self, patch: pytest.MonkeyPatch, name: str, function: Callable[..., Any]) -> None:
        real = self._real[name] = getattr(os, name)
        patch.setattr(os, name, lambda *args, **kwargs: function(real, *args, **kwargs))

    # --- crashes

    def restart(self, *, power_loss: bool) -> None:
        """End the current process, so that another can start. With `power_loss`, unsynced changes may be lost."""
        for descriptor in list(self._open):
            os.close(descriptor)
        self._dead, self.calls_until_crash, self.state = False, -1, "healthy"
        if power_loss:
            self._lose_names()
            self._lose_pages()

    def _lose_names(self) -> None:
        rng = self._rng
        names = dict(self._durable)
        manner = rng.choice(("none", "all", "first", "any"))
        count = rng.randint(0, len(self._changes))
        for number, change in enumerate(self._changes):
            if manner == "none" or (manner == "first" and number < count) or (manner == "any" and rng.random() < 0.5):
                change.apply(names)
        self._changes.clear()
        self._names, self._durable = names, dict(names)

    def _lose_pages(self) -> None:
        rng = self._rng
        for each in list(self.folder.iterdir()):
            self._real["unlink"](each)
        for name, file in self._names.items():
            part = rng.choice((SECTOR, PAGE))
            share = rng.choice((0.0, 0.2, 0.5, 0.8, 1.0))
            for page in sorted(file.dirty):
                for start in range(page * PAGE, page * PAGE + PAGE, part):
                    if start < len(file.visible) and rng.random() < share:
                        file.flush(start, start + part)
            file.dirty.clear()
            file.visible[:] = file.durable
            (self.folder / name).write_bytes(file.visible)

    def _crashes_now(self) -> bool:
        """Count a call, and return whether the process crashes during it."""
        if self._dead:
            raise ProcessCrashed
        self.calls_until_crash -= 1
        self._dead = self.calls_until_crash == 0
        self.crashes += self._dead
        return self._dead

    def _name(self, path: Any) -> str | None:
        path = Path(path)
        return path.name if path.parent == self.folder else None

    # --- replacements for the functions of `os`

    def _open_(self, real: Any, path: Any, flags: int, mode: int = 0o777, **kwargs: Any) -> int:
        name = self._name(path)
        reads = flags & os.O_ACCMODE == os.O_RDONLY
        if Path(path) != self.folder and (name is None or reads):  # Reads change nothing.
            return real(path, flags, mode, **kwargs)  # type: ignore[no-any-return]
        if self._dead:
            raise ProcessCrashed
        if flags & os.O_CREAT and self._crashes_now():
            raise ProcessCrashed
        if self.state == "no descriptors" and self._rng.random() < 0.5:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        descriptor: int = real(path, flags & ~os.O_DSYNC, mode)
        if name is None:
            self._open[descriptor] = None, False
            return descriptor
        if name not in self._names:
            self._names[name] = _File()
            self._changes.append(_NameChange(self._names[name], None, name))
        self._open[descriptor] = self._names[name], bool(flags & os.O_DSYNC)
        return descriptor

    def _close_(self, real: Any, descriptor: int) -> None:
        self._open.pop(descriptor, None)
        real(descriptor)

    def _write_(self, real: Any, descriptor: int, data: bytes) -> int:
        if descriptor not in self._open:
            return real(descriptor, data)  # type: ignore[no-any-return]
        file, _ = self._open[descriptor]
        assert file is not None
        return self._pwrite_(None, descriptor, data, len(file.visible))

    def _pwrite_(self, real: Any, descriptor: int, data: bytes, offset: int) -> int:
        if descriptor not in self._open:
            return real(descriptor, data, offset)  # type: ignore[no-any-return]
        file, synchronous = self._open[descriptor]
        assert file is not None
        crashes = self._crashes_now()
        failing = not crashes and self.state in FAULTY and self._rng.random() < 0.5
        taken = self._torn_length(len(data), offset) if crashes or failing else len(data)
        if taken:
            file.visible.extend(bytes(max(0, offset + taken - len(file.visible))))
            file.visible[offset : offset + taken] = data[:taken]
            file.dirty.update(range(offset // PAGE, (offset + taken - 1) // PAGE + 1))
            with open(descriptor, "r+b", closefd=False, buffering=0) as writing:
                writing.seek(offset)
                writing.write(data[:taken])
        if crashes:
            raise ProcessCrashed
        if failing and not taken:
            raise self._error()
        if synchronous and taken:
            self._sync(file, offset // PAGE, (offset + taken - 1) // PAGE + 1, failing=failing and taken == len(data))
        return taken

    def _torn_length(self, length: int, offset: int) -> int:
        """Return how many bytes of a failed or interrupted write reach the file."""
        grain = self._rng.choice(self.tear_sizes)
        if self._rng.random() < 0.4:
            return self._rng.choice((0, length))
        end = self._rng.randint(offset, offset + length) // grain * grain
        return max(0, end - offset)

    def _error(self) -> OSError:
        number = errno.ENOSPC if self.state == "full" else errno.EIO
        return OSError(number, os.strerror(number))

    def _sync(self, file: _File, first: int, last: int, *, failing: bool) -> None:
        for page in sorted(file.dirty & set(range(first, last))):
            for start in range(page * PAGE, page * PAGE + PAGE, SECTOR):
                if start < len(file.visible) and (not failing or self._rng.random() < 0.5):
                    file.flush(start, start + SECTOR)
            file.dirty.discard(page)
        if failing:
            raise self._error()

    def _fsync_(self, real: Any, descriptor: int) -> None:
        if descriptor not in self._open:
            real(descriptor)
            return
        if self._crashes_now():
            raise ProcessCrashed
        failing = self.state in FAULTY and self._rng.random() < 0.3
        file, _ = self._open[descriptor]
        if file is not None:
            self._sync(file, 0, len(file.visible) // PAGE + 1, failing=failing)
        elif failing:
            raise self._error()
        else:
            self._durable = dict(self._names)
            self._changes.clear()

    def _rename_(self, real: Any, old: Any, new: Any, **kwargs: Any) -> None:
        before, after = self._name(old), self._name(new)
        if before is None or after is None:
            real(old, new, **kwargs)
            return
        if self._crashes_now():
            raise ProcessCrashed
        real(old, new)
        file = self._names.pop(before)
        self._names[after] = file
        self._changes.append(_NameChange(file, before, after))

    def _unlink_(self, real: Any, path: Any, **kwargs: Any) -> None:
        name = self._name(path)
        if name is None:
            real(path, **kwargs)
            return
        if self._dead:
            raise ProcessCrashed
        real(path)
        file = self._names.pop(name)
        self._changes.append(_NameChange(file, name, None))
        if self._crashes_now():
            raise ProcessCrashed

    def _statvfs_(self, real: Any, path: Any) -> Any:
        if Path(path) == self.folder and self._dead:
            raise ProcessCrashed
        return real(path)
