"""The rights of users other than the node's owner: one group may read, and another one may change.

Each group has its own socket in the data directory, so the kernel checks the membership, and a group's clients cannot
use up the owner's connections. Each `Call` names the right that it needs:

    read      the state of the cluster, without mail addresses and values of the configuration
    change    the other reads, and ordinary changes
    no right  all that would lead to the owner's rights: the keys below `local/`, which name files of the host;
              invitations, certificates and backups; the removal of members and of the cluster; and the bodies of
              held mail

The keys in which the product stores its own data need the right of their dedicated calls: see `key_rights`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from raftcluster.calls.call import Right

CONTROL: Final = "control.sock"
RIGHTS: Final[tuple[Right, ...]] = ("change", "read")
"""The greater right comes first."""


def group_socket(directory: Path, right: str) -> Path:
    """Return the socket of the group with this right."""
    return directory / f"{right}.sock"


def choose_socket(control: str) -> str:
    """Return the socket with the most rights that this process may open, or else the control socket."""
    if Path(control).name != CONTROL:
        return control
    paths = [control, *(str(group_socket(Path(control).parent, right)) for right in RIGHTS)]
    return next((each for each in paths if os.access(each, os.W_OK, effective_ids=True)), control)
