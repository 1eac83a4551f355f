"""Access rights for users other than the node's owner: one group may read, and another may make changes.

Each group has its own socket in the data directory, so the kernel checks group membership, and a group's clients cannot
use up the owner's connections. Each `Call` names the right that it needs:

* `read` allows reading the state of the cluster, without mail addresses and configuration values.
* `change` also allows the other reads, and ordinary changes.
* A call that names no right is closed to both groups. This covers anything that could escalate to the owner's rights:
  changing the keys below `local/`, which name files on the host; managing invitations, certificates and backups;
  removing members or the cluster; and reading the bodies of held mail.

The keys in which raftcluster stores its own data need the same right as their dedicated calls; see `server.key_rights`.
"""

import os
from pathlib import Path
from typing import Final

from raftcluster.calls.socket_path import CONTROL
from raftcluster.internal.offers import Right

RIGHTS: Final[tuple[Right, ...]] = ("change", "read")
"""The rights that a group can have, strongest first."""


def group_socket(directory: Path, right: str) -> Path:
    """Return the path of the socket for the group that has this right."""
    return directory / f"{right}.sock"


def choose_socket(control: str) -> str:
    """Return the most privileged socket that this process may open, falling back to the control socket `control`.

    A path whose file name is not `CONTROL` is returned unchanged.
    """
    if len(paths := sockets_beside(control)) == 1:  # It may be an abstract address, which `os.access` refuses.
        return control
    return next((each for each in paths if os.access(each, os.W_OK, effective_ids=True)), control)


def sockets_beside(control: str) -> list[str]:
    """Return the sockets among which `choose_socket` chooses, the most privileged first."""
    if Path(control).name != CONTROL:
        return [control]
    return [control, *(str(group_socket(Path(control).parent, right)) for right in RIGHTS)]
