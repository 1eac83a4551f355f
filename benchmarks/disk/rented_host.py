"""A host with a disk of its own, at which the kernel counts, and with the limits of a rented machine."""

import ctypes
import mmap
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.large_site.hosts import Host
from benchmarks.support.load import SECTOR_BYTES
from raftcluster.storage.environment import DATA

DISK_SIZE: Final = "30G"
"""The image of the disk is sparse, and takes only the space that was written."""
READ_AHEAD_KIB: Final = 128
BYTES_PER_SECOND: Final = 125_000_000
"""A disk with a limit of operations also has this limit, as a usual cloud volume does."""


class Limits(NamedTuple):
    """What a host may use. Zero means that there is no limit."""

    iops: int
    memory_mb: int
    is_cold: bool

    @property
    def is_cached(self) -> bool:
        return not (self.memory_mb or self.is_cold)


class Usage(NamedTuple):
    """What a host has used so far."""

    reads: int
    read_bytes: int
    writes: int
    written_bytes: int
    cpu_seconds: float


def _run(*words: object) -> str:
    return subprocess.check_output([*map(str, words)], text=True).strip()


def _own_cgroup(controller: str) -> Path:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, name, path = line.split(":", 2)
        if name == controller:
            return Path(f"/sys/fs/cgroup/{controller}{path}")
    raise SystemExit(
        f"This machine lacks the controller {controller} of cgroups version 1. Leave out --iops, --memory and --cold."
    )


class RentedHost(Host):
    """A host whose data directory is a file system on a loop device. `stack` removes all that it has made."""

    serve_options: tuple[str, ...] = ()

    def __init__(self, path: Path, python: Path | None, limits: Limits, stack: ExitStack) -> None:
        super().__init__(path, python)
        self.tables = path / "tables"
        self._stack = stack
        self._device = self._mount()
        if limits.iops:
            group = self._add_cgroup("blkio")
            number = (self._device / "dev").read_text().strip()
            for direction in ("read", "write"):
                (group / f"blkio.throttle.{direction}_iops_device").write_text(f"{number} {limits.iops}")
                (group / f"blkio.throttle.{direction}_bps_device").write_text(f"{number} {BYTES_PER_SECOND}")
        if not limits.is_cached:
            self._memory_group = self._add_cgroup("memory")
            if limits.memory_mb:
                (self._memory_group / "memory.limit_in_bytes").write_text(str(limits.memory_mb * 10**6))
        stack.callback(self.kill)

    def _mount(self) -> Path:
        """Make the disk, and return the folder in which the kernel describes it."""
        image = self.path.with_suffix(".image")
        _run("truncate", "--size", DISK_SIZE, image)
        try:
            # A lazy initialisation would write during the measurement.
            _run("mkfs.ext4", "-q", "-T", "largefile", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
            device = Path(_run("losetup", "--find", "--show", "--direct-io=on", image))
        finally:
            image.unlink()  # The device keeps the file open.
        self._stack.callback(_run, "losetup", "--detach", device)
        folder = Path("/sys/block", device.name)
        read_ahead = folder / "queue/read_ahead_kb"
        self._stack.callback(read_ahead.write_text, read_ahead.read_text())
        read_ahead.write_text(str(READ_AHEAD_KIB))
        self.path.mkdir()
        _run("mount", device, self.path)
        self._stack.callback(_run, "umount", "--lazy", self.path)
        (self.path / "lost+found").rmdir()
        self.path.chmod(0o700)
        return folder

    def _add_cgroup(self, controller: str) -> Path:
        """Make a cgroup for this host's commands. It lies below that of the benchmark, whose limits still apply."""
        group = _own_cgroup(controller) / f"raftcluster-disk-{os.getpid()}-{self.name}"
        group.mkdir()
        self._stack.callback(group.rmdir)
        self.command[:0] = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
        return group

    def lock_tables_in_memory(self) -> None:
        """Keep the present pages of the tables in the cache, because some kernels drop those that are idle."""
        libc = ctypes.CDLL(None, use_errno=True)
        libc.mmap.restype = ctypes.c_void_p
        size = ctypes.c_size_t(self.data_bytes())
        with (self.tables / DATA).open("rb") as file:
            address = libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), ctypes.c_long(0))
        self._stack.callback(libc.munmap, ctypes.c_void_p(address), size)
        if libc.mlock(ctypes.c_void_p(address), size):
            raise SystemExit(f"{self.tables} cannot be locked: {os.strerror(ctypes.get_errno())}. Use --memory.")

    def evict(self) -> None:
        """Take the page cache from the running node. Unlike `empty_cache`, this includes the pages that it maps."""
        (self._memory_group / "memory.force_empty").write_text("1")

    def sync(self) -> None:
        """Write out what the kernel still holds for the disk."""
        _run("sync", "--file-system", self.path)

    def usage(self) -> Usage:
        """Return the counts of the disk, and the processor time of the node if it was started."""
        reads, _, read_sectors, _, writes, _, written_sectors, *_ = map(
            int, (self._device / "stat").read_text().split()
        )
        cpu_seconds = 0.0
        if self.child is not None and self.child.alive():
            times = self.child.counters.cpu_times()
            cpu_seconds = times.user + times.system
        return Usage(reads, read_sectors * SECTOR_BYTES, writes, written_sectors * SECTOR_BYTES, cpu_seconds)
