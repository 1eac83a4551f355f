"""The marker files by which a starting node, or the next command, notices that a command was interrupted."""

import shlex
from pathlib import Path
from typing import Final

from raftcluster.errors import StorageRefusal
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.storage.directory import LEAVE, read_object

REJOIN: Final = "rejoin.json"
RESTORE: Final = "restore.json"
RECOVER: Final = "recover.json"
"""Names of the marker files for the `rejoin`, `restore` and `recover` commands.

A command creates its file before it changes or replaces the node's data, and removes the file once it has finished.
"""
KEEPS_DATA: Final = "keeps_data"
"""Field of rejoin.json that is true if the member is replaced by a join with `keep_data`, and not by `rejoin`."""


def is_joining_with_data(path: Path) -> bool:
    """Return True if a join with `keep_data` has begun to replace the node in the data directory `path`."""
    return is_dir(path) and (read_object(path / REJOIN) or {}).get(KEEPS_DATA) is True


def check_finished(path: Path) -> None:
    """Raise `StorageRefusal` if a command that replaces the node in the data directory `path` was interrupted."""
    if is_joining_with_data(path):
        raise StorageRefusal(
            "a join with this host's data was started but did not finish",
            subject=str(path),
            remedy=f"start the node in {path}, or repeat the command that joined",
        )
    commands = {LEAVE: "destroy --this-host --keep-data", RESTORE: "restore", RECOVER: "recover", REJOIN: "rejoin"}
    for file, verb in commands.items():
        if exists(path / file):
            raise StorageRefusal(
                f"an earlier {Path(file).stem} was started but did not finish",
                subject=str(path),
                remedy="run it again: " + shlex.join(["raftcluster", "-C", str(path), *verb.split()]),
            )
