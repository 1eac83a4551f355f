"""Where nodes keep their data: the machine's own disk, or one with faults."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.support.children import Child
from tests.support.helpers import eventually

ANSWER_SECONDS = 60.0
MOUNT_SECONDS = 60.0
BALLAST = "ballast"


class Volume:
    """A directory on the machine's own disk. `path` is where a node may keep its data."""

    def __init__(self, root: Path) -> None:
        self.path = root
        root.mkdir()

    def lose_power(self, power: str | int = "loss") -> int:
        """Lose unsynced writes in the manner of `power` (see `disk`), and return how many were lost.

        A volume on the machine's own disk cannot lose any. No process may be using the volume.
        """
        return 0

    def close(self) -> None:
        """Release the volume. All processes that use it must have ended."""


class FaultyVolume(Volume):
    """See `tests.chaos.disk`. With `size_mib` it is small, and can be filled."""

    def __init__(self, root: Path, seed: int, size_mib: int | None = None, *, parallel: bool = False) -> None:
        super().__init__(root)
        self.small = size_mib is not None
        self._backing = root.with_name(f"{root.name}.backing")
        self._backing.mkdir()
        if size_mib is not None:
            mount("-t", "tmpfs", "-o", f"size={size_mib}m,mode=700", "tmpfs", str(self._backing))
        log = root.with_name(f"{root.name}.disk.log")
        command = [sys.executable, "-m", "tests.chaos.disk", str(root), str(self._backing), str(seed)]
        command += ["parallel"] * parallel
        self._child = Child(f"disk {root.name}", command, log, pipes=True)
        eventually(lambda: self._child.alive() and root.is_mount(), MOUNT_SECONDS, f"{root} is mounted")

    def command(self, **faults: Any) -> dict[str, int]:
        """Set the faults, and return the counts so far."""
        self._child.tell(json.dumps(faults))
        counts: dict[str, int] = json.loads(self._child.line(ANSWER_SECONDS))
        return counts

    def fill(self) -> None:
        """Take all the space there is."""
        with (self._backing / BALLAST).open("wb", buffering=0) as ballast, suppress(OSError):  # ENOSPC: as intended
            while True:
                ballast.write(bytes(65536))

    def empty(self) -> None:
        """Free the space that `fill` has taken."""
        (self._backing / BALLAST).unlink(missing_ok=True)

    def lose_power(self, power: str | int = "loss") -> int:
        before = self.command().get("writes lost", 0)
        return self.command(power=power).get("writes lost", 0) - before

    def close(self) -> None:
        umount(self.path)
        self._child.kill()
        if self.small:
            self.empty()
            shutil.copytree(self._backing, self._backing.with_suffix(".kept"))  # for debugging a failure
            umount(self._backing)


class LoopVolume(Volume):
    """A small ext4 file system of its own, which can be frozen."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self._image = root.with_name(f"{root.name}.image")
        with self._image.open("xb") as image:
            image.truncate(2**30)
        subprocess.run(["mkfs.ext4", "-q", str(self._image)], check=True, timeout=MOUNT_SECONDS)
        mount("-o", "loop", str(self._image), str(root))
        (root / "lost+found").rmdir()
        root.chmod(0o700)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Block all writes during the `with` block."""
        assert self.path.is_mount(), "only this volume may be frozen, never the file system around it"
        try:
            subprocess.run(["fsfreeze", "--freeze", str(self.path)], check=True, timeout=MOUNT_SECONDS)
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", str(self.path)], check=True, timeout=MOUNT_SECONDS)

    def close(self) -> None:
        umount(self.path)
        self._image.unlink()


def mount(*arguments: str) -> None:
    done = subprocess.run(["mount", *arguments], capture_output=True, text=True, timeout=MOUNT_SECONDS)
    assert done.returncode == 0, f"mount {' '.join(arguments)}: {done.stderr}"


def umount(path: Path) -> None:
    """Unmount lazily, because an exiting process may still use the volume."""
    subprocess.run(["umount", "--lazy", str(path)], capture_output=True, timeout=MOUNT_SECONDS)
