"""The data that a host has brought from its former cluster, as long as it is not merged into its new cluster.

    merge/FORMER-CLUSTER-ID/NUMBER-NAME    a part: the SHA-256 digest of the rest, and a list of batches
    merge/NODE-ID/NUMBER-NAME              likewise, with the files to delete after the node has left a cluster

A part is deleted once the cluster has committed its batches, so the folder is also the record of what is left to do.
NAME is that of the `Merging` which has written the part. The parts of all extensions are numbered alike and merged in
turns, so that a small table does not wait for a large one.
"""

import hashlib
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import StorageFailed
from raftcluster.internal.limits import MIB
from raftcluster.storage import disk
from raftcluster.storage.directory import MERGE, read_file, refusals, replace_file, sync_directory

PART_BYTES: Final = 1 * MIB
"""Target size of a part, which is in memory as a whole."""
_DIGEST_BYTES: Final = 32


def write_parts(folder: Path, extension: str, batches: Iterable[Value]) -> None:
    """Store an extension's batches durably in `folder`. Raises storage errors."""
    number = 0
    part: list[bytes] = []
    size = 0
    for batch in batches:
        part.append(pack(batch))
        size += len(part[-1])
        if size >= PART_BYTES:
            _write_part(folder / f"{number:08}-{extension}", part)
            number += 1
            part = []
            size = 0
    if part:
        _write_part(folder / f"{number:08}-{extension}", part)


def _write_part(file: Path, part: Sequence[bytes]) -> None:
    content = pack(list(part))
    with refusals(file):
        if not disk.has_space(file.parent):
            raise disk.full(file.parent, "the data to merge does not fit")
        replace_file(file, hashlib.sha256(content).digest() + content)


def unmerged_parts(root: Path, names: Container[str] | None = None) -> list[Path]:
    """Return the parts in the data directory `root`, or those with these `names`, in the order of their merging."""
    return sorted(each for each in root.glob(f"{MERGE}/*/[0-9]*") if names is None or _name_of(each) in names)


def is_merging(root: Path, name: str = "*") -> bool:
    """Return True while the data directory `root` has parts, or such with this `name`."""
    return any(root.glob(f"{MERGE}/*/[0-9]*-{name}"))


def _name_of(part: Path) -> str:
    return part.name.partition("-")[2]


def read_part(file: Path) -> tuple[str, list[Value]]:
    """Return the name of a part's extension, and its batches. Raises storage errors."""
    with refusals(file):
        stored = read_file(file)
    content = stored[_DIGEST_BYTES:]
    if hashlib.sha256(content).digest() != stored[:_DIGEST_BYTES]:
        raise StorageFailed(
            f"{file.name} is damaged, so its data cannot be merged",
            subject=str(file),
            remedy=f"delete {file}; its data is also in the backup in the folder former/",
        )
    return _name_of(file), [unpack(each) for each in unpack(content)]


def remove_part(file: Path) -> None:
    """Delete a part durably, and after the last one also its folders. Raises storage errors."""
    with refusals(file):
        file.unlink()
        sync_directory(file.parent)
    with suppress(OSError):  # They are not empty yet.
        file.parent.rmdir()
        file.parent.parent.rmdir()
