"""Persists the error with which a node last exited, so that `raftcluster status` can show it while the node is down."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.internal.reporting.exception_texts import text_of
from raftcluster.internal.system.directory_owner import would_lock_out_owner
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.storage.directory import DataDirectory, check_version, read_object, replace_file
from raftcluster.storage.disk import CorruptData

FILE: Final = "failure.json"


class LastFailure(NamedTuple):
    """The error with which a node last exited, as stored in failure.json."""

    cluster_id: str
    """Id of the cluster in which the failure occurred. The record is ignored once `recover` has changed that id."""
    message: str
    remedy: str
    corrupt_folder: str
    """Name of the data directory's folder that holds corrupt data, or "" if the error was not `CorruptData`."""


@contextmanager
def noting_failure(path: Path) -> Iterator[None]:
    """Record any exception that the block raises, and re-raise it."""
    try:
        yield
    except Exception as error:
        note_failure(path, error)
        raise


def note_failure(path: Path, error: Exception) -> None:
    """Store the error, if the directory has a node and no other process has locked the directory.

    A failure to write the file is ignored, because `status` detects an unwritable disk on its own.
    """
    if lock_holder(path) not in (None, os.getpid()):  # The error comes from a second process, not from the node.
        return
    if would_lock_out_owner(path):
        return
    if isinstance(error, RaftclusterError):
        message = error.message
        remedy = error.remedy
    else:
        message = f"{type(error).__name__}: {text_of(error)}"
        remedy = "look for the traceback in the node's log, and correct the cause"
    corrupt_folder = Path(error.subject).name if isinstance(error, CorruptData) else ""
    with suppress(RaftclusterError, OSError):
        check_version(path)  # `status` detects this fault on its own, and a record would outlive the repair.
        failure = LastFailure(DataDirectory.look(path).read_node()["cluster_id"], message, remedy, corrupt_folder)
        replace_file(path / FILE, json.dumps(failure._asdict()).encode())


def forget_failure(path: Path) -> None:
    """Delete the recorded failure. Called after a successful start, and after a clean stop."""
    with suppress(OSError):
        (path / FILE).unlink()


def read_failure(path: Path, cluster_id: str) -> LastFailure | None:
    """Return the recorded failure, or None if there is none, it is unreadable, or it is from another cluster."""
    try:
        content = read_object(path / FILE) or {}
    except RaftclusterError:
        return None
    failure = LastFailure(*(str(content.get(name, "")) for name in LastFailure._fields))
    return failure if failure.cluster_id == cluster_id else None
