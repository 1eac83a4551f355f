"""Changes the addresses of a stopped node. `membership.changes.address_change` announces them at its next start."""

import os
from contextlib import suppress

from raftcluster.errors import Refusal
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.internal.arguments import to_address
from raftcluster.lifecycle.bootstrap import firewall_record, is_loopback, wants_firewall
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.membership.changes.address_change import is_wildcard, listening_for
from raftcluster.membership.joining.node_record import NO_TABLE_YET, firewall_fields
from raftcluster.membership.state.tables import check_address
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.ports import Address


def readdress(
    path: str | os.PathLike[str],
    listen: Address | str | None = None,
    advertise: Address | str | None = None,
    *,
    check: bool = False,
) -> None:
    """Change the addresses of a stopped node. On its next start, the node uses them and notifies the cluster.

    A node that leaves loopback gets its firewall table, unless that was turned off. One that returns loses it.

    Args:
        path: The node's data directory.
        listen: The new address to listen on, as `(host, port)` or `"host:port"`. None leaves it unchanged.
        advertise: The new address at which the other members reach the node. None leaves it unchanged, unless it was
            equal to the listening address. In that case it follows `listen`, or only the port of `listen` if that is a
            wildcard address.
        check: If true, store a change only if this host can listen on the address right now.

    Raises:
        Rejected: An address is invalid.
        StorageRefusal: The directory is in use by a node, or is not a data directory.
        AddressInUse, MissingPrivilege: `check` is set, and this host cannot listen on the address.
        MissingPrivilege, Refusal: The node now needs a firewall table, but nft cannot be used. Nothing is changed.
    """
    with DataDirectory.open(path) as directory:
        node = directory.read_node()
        old_listen = (node["listen"][0], node["listen"][1])
        old_advertise = (node["advertise"][0], node["advertise"][1])
        new_listen = to_address(listen or old_listen, "listen")
        default_advertise = _default_advertise(old_listen, old_advertise, new_listen)
        new_advertise = to_address(advertise or default_advertise, "advertise")
        check_address(*new_listen)
        check_address(*new_advertise)
        new_listen = listening_for(new_listen, new_advertise[0])
        if new_listen == old_listen and new_advertise == old_advertise:
            return
        if check:
            sockets.listen(new_listen).close()
        # An earlier change that the cluster has not recorded yet still has to be announced.
        announce = node.get("announce", False) or new_advertise != old_advertise
        changes = {"listen": list(new_listen), "advertise": list(new_advertise), "announce": announce}
        if not node.get("firewall"):
            changes |= firewall_fields(firewall_record(new_listen, wants_firewall(node), log_progress))
        elif is_loopback(new_listen[0]) and not is_loopback(old_listen[0]):
            with suppress(Refusal):  # The node then keeps the table, so that a later teardown still deletes it.
                Nft().remove_table(node["node_id"], old_listen[1], before={})
                changes |= firewall_fields(NO_TABLE_YET)
        directory.write_node({**node, **changes})


def _default_advertise(old_listen: Address, old_advertise: Address, new_listen: Address) -> Address:
    """Return the default address to advertise. It follows the listening address if the two were equal before."""
    if old_advertise != old_listen:
        return old_advertise
    host, port = new_listen
    if is_wildcard(host):
        # A wildcard cannot be advertised, so only the port follows.
        return old_advertise[0], port
    return new_listen
