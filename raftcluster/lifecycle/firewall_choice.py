"""Turns the nftables table of an existing node on or off."""

import os
from collections.abc import Callable
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.lifecycle.bootstrap import firewall_record, wants_firewall
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.membership.joining.node_record import firewall_fields
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.host_state import HostState, read_state

_REMEDY: Final = "turn it off once with nftables installed, as root or with CAP_NET_ADMIN"


def set_firewall(
    path: str | os.PathLike[str], firewall: bool, *, progress: Callable[[str], None] = log_progress
) -> None:
    """Turn the nftables table of a stopped node on or off. The choice is persistent.

    A node on loopback gets its table once `readdress` gives it another address.

    If the table cannot be deleted, the firewall stays on, and the node raises the `firewall` alarm for as long as it
    cannot use nft. Turning it off regardless would leave a table behind that silently locks out new members.

    Args:
        path: The data directory of the node.
        firewall: As for `init`. If false, the node's table is deleted.
        progress: Called with the text of each warning, for example if the choice cannot be applied.

    Raises:
        StorageRefusal: The directory is in use by a node, or is not a data directory.
        MissingPrivilege, Refusal: The node needs a table, but nft cannot be used.
    """
    if read_state(path) is HostState.DESTROYING:  # The next start deletes the table with everything else.
        return
    with DataDirectory.open(path) as directory:
        node = directory.read_node()
        if bool(node.get("firewall")) == firewall == wants_firewall(node):
            return
        host, port = node["listen"]
        if node.get("firewall") and not firewall:
            try:
                Nft().remove_table(node["node_id"], port, before={})
            except Refusal as error:
                progress(
                    f"warning: the firewall stays on, because its table cannot be deleted: {error.message} ({_REMEDY})"
                )
                return
        directory.write_node({**node, **firewall_fields(firewall_record((host, port), firewall, progress))})
