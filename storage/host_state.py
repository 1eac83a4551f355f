"""The state of a host, as the files in its data directory show it. See docs/contributing/life-cycle.md.

An operation that replaces a node writes its marker file before it changes anything, and removes that file last. So the
markers alone tell how far a host has come, also after a crash.
"""

import os
import shlex
from contextlib import suppress
from enum import StrEnum, auto
from pathlib import Path
from typing import Final

from raftcluster.errors import RaftclusterError, StorageRefusal
from raftcluster.internal.system.file_status import exists
from raftcluster.storage.directory import LEAVE, REMOVED, STARTED, TEARDOWN_MARKER, read_object, refusals

REJOIN: Final = "rejoin.json"
RESTORE: Final = "restore.json"
RECOVER: Final = "recover.json"
KEEPS_DATA: Final = "keeps_data"
"""Field of rejoin.json that is true if the member is replaced by a join with `keep_data`, and not by `rejoin`."""


class HostState(StrEnum):
    """What a data directory holds. A node runs only in the state `MEMBER`, which includes a cluster of one."""

    EMPTY = auto()
    MEMBER = auto()
    REMOVED = auto()
    JOINING = auto()
    LEAVING = auto()
    DESTROYING = auto()
    REJOINING = auto()
    RESTORING = auto()
    RECOVERING = auto()


_MARKERS: Final = {
    TEARDOWN_MARKER: HostState.DESTROYING,
    LEAVE: HostState.LEAVING,
    RESTORE: HostState.RESTORING,
    RECOVER: HostState.RECOVERING,
    REJOIN: HostState.REJOINING,
    REMOVED: HostState.REMOVED,
    "node.json": HostState.MEMBER,
    STARTED: HostState.MEMBER,  # A node that has lost its identity is damaged, and must not be replaced by a new one.
}
"""The first file that exists decides. A teardown overrides everything, and leaving includes a restore or a recovery."""
_INTERRUPTED: Final = {
    HostState.LEAVING: ("leave", "destroy --this-host --keep-data"),
    HostState.RESTORING: ("restore", "restore"),
    HostState.RECOVERING: ("recover", "recover"),
    HostState.REJOINING: ("rejoin", "rejoin"),
}
"""The name of the operation that is under way in a state, and the command that finishes it."""


def read_state(path: str | os.PathLike[str]) -> HostState:
    """Return the state of the data directory `path`, which may be missing or in use. Raises storage errors."""
    root = Path(path)
    with refusals(root):
        state = next((state for file, state in _MARKERS.items() if exists(root / file)), HostState.EMPTY)
    if state is HostState.REJOINING:
        with suppress(RaftclusterError):  # `rejoin` reports a damaged file, and a teardown does not need it.
            if (read_object(root / REJOIN) or {}).get(KEEPS_DATA) is True:
                return HostState.JOINING
    return state


def check_finished(path: Path) -> HostState:
    """Return the state of `path`. Raises `StorageRefusal` if an operation that replaces its node was interrupted."""
    state = read_state(path)
    if state is HostState.JOINING:
        remedy = f"start the node in {path}, or repeat the command that joined"
        text = "a join with this host's data was started but did not finish"
        raise StorageRefusal(text, subject=str(path), remedy=remedy)
    if state in _INTERRUPTED:
        operation, command = _INTERRUPTED[state]
        remedy = "run it again: " + shlex.join(["raftcluster", "-C", str(path), *command.split()])
        raise StorageRefusal(f"an earlier {operation} was started but did not finish", subject=str(path), remedy=remedy)
    return state
