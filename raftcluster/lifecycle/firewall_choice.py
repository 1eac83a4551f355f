"""Turns the nftables table of an existing node on or off."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from raftcluster.errors import Refusal
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.table import table_name
from raftcluster.lifecycle.bootstrap import firewall_record
from raftcluster.membership.cleanup import is_marked
from raftcluster.storage.directory import DataDirectory


def set_firewall(
    path: str | os.PathLike[str], firewall: bool, *, progress: Callable[[str], None] = lambda text: None
) -> None:
    """Choose whether a stopped node keeps an nftables table. The node remembers the choice.

    Args:
        path: The data directory of the node.
        firewall: It has the same meaning as for `init`. If it is false, the node's table is deleted.
        progress: It is called with the text of each warning, for example if the table cannot be deleted.

    Raises:
        StorageRefusal: A node uses the directory, or it is not a data directory.
        MissingPrivilege, Refusal: The node is to have a table, and nft cannot be used.
    """
    if is_marked(Path(path)):  # The cluster is destroyed, and the next start deletes the table with everything else.
        return
    with DataDirectory.open(path) as directory:
        node = directory.read_node()
        if bool(node.get("firewall")) == firewall:
            return
        host, port = node["listen"]
        if not firewall:
            # The table goes first. One that no node keeps up to date would lock new members out.
            _delete_table(node["node_id"], port, progress)
        before = firewall_record((host, port), firewall, progress)
        directory.write_node({**node, "firewall": before is not None, "before": dict(before or {})})


def _delete_table(node_id: str, port: int, warn: Callable[[str], None]) -> None:
    """Delete a node's table. A failure is only a warning, since it is the usual reason to do without the table."""
    try:
        Nft().remove_table(node_id, port, before={})
    except Refusal as error:
        command = f"nft delete table inet {table_name(node_id)}"
        warn(f"the node's firewall table may still be there, because {error.message} (as root, run: {command})")
