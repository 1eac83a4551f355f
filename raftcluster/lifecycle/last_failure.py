"""Keeps the error with which a node has last ended, so that `raftcluster status` can name it while no node runs."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.internal.exception_texts import text_of
from raftcluster.internal.launcher import lock_holder
from raftcluster.storage.directory import DataDirectory, check_version, read_object, replace_file
from raftcluster.storage.disk import CorruptData

FILE: Final = "failure.json"


class LastFailure(NamedTuple):
    """The content of the file."""

    cluster_id: str
    """`recover` makes a new cluster in the same directory, for which an earlier failure does not count."""
    message: str
    remedy: str
    corrupt_folder: str
    """If stored data was corrupt, this is the name of its folder in the data directory."""


@contextmanager
def noting_failure(path: Path) -> Iterator[None]:
    """Note an error that the block raises, and pass it on."""
    try:
        yield
    except Exception as error:
        note_failure(path, error)
        raise


def note_failure(path: Path, error: Exception) -> None:
    """Store the error if the directory has a node. A disk that takes no writes is left for `status` to find."""
    if lock_holder(path) not in (None, os.getpid()):  # The error is that of a second process, and not of the node.
        return
    if isinstance(error, RaftclusterError):
        message = error.message
        remedy = error.remedy
    else:
        message = f"{type(error).__name__}: {text_of(error)}"
        remedy = "look for the traceback in the node's log, and correct the cause"
    corrupt_folder = Path(error.subject).name if isinstance(error, CorruptData) else ""
    with suppress(RaftclusterError, OSError):
        check_version(path)  # `status` finds that fault by itself, and a note would outlast the repair.
        failure = LastFailure(DataDirectory.look(path).read_node()["cluster_id"], message, remedy, corrupt_folder)
        replace_file(path / FILE, json.dumps(failure._asdict()).encode())


def forget_failure(path: Path) -> None:
    """Delete the note, because the node has started."""
    with suppress(OSError):
        (path / FILE).unlink()


def read_failure(path: Path, cluster_id: str) -> LastFailure | None:
    """Return the failure that no successful start has followed, or None if none is known."""
    try:
        content = read_object(path / FILE) or {}
    except RaftclusterError:
        return None
    failure = LastFailure(*(str(content.get(name, "")) for name in LastFailure._fields))
    return failure if failure.cluster_id == cluster_id else None
