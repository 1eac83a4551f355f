"""Records a member's new address, even if another member that has also moved is still recorded there.

The command `address` refuses an address that another member has, so two members that swap addresses would block each
other. The other member is therefore first recorded at an unused port of its new host, which frees its old address:

    mx2 at A, mx3 at B    ->    mx3 at (host of A, port 1)    ->    mx2 at B    ->    mx3 at A

Existing links and the firewall rules, which go by host, are not affected by the placeholder. If the sequence is
interrupted, the members' own announcements complete it (see `address_change`).
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import count

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterView
from raftcluster.transport.ports import Address


def recorded_address(member: Member) -> Address:
    """Return the address that the tables have for `member`."""
    return member.host, member.port


def record_address(
    node_id: str,
    address: Address,
    read: Callable[[], ClusterView],
    propose: Callable[[Value], object],
    locate: Callable[[Member], Address],
) -> None:
    """Record `address` for the member `node_id`, first moving aside another member that is still recorded there.

    `locate` returns a member's actual address as far as this node knows, which may differ from the one in the tables.
    Raises `Rejected` if the address belongs to another member that is not known to have moved.
    """
    members = read().live()
    by_address = {recorded_address(member): member for member in members.values()}
    holder = by_address.get(address)
    if holder is None or holder.node_id == node_id or node_id not in members:
        propose(["address", node_id, *address])
        return

    holder_address = locate(holder)
    if holder_address == address:
        try:
            propose(["address", node_id, *address])  # This node's tables may be behind.
        except Rejected as error:
            if error.code == "address-taken":
                error.remedy = f"first give {holder.name} another address with `raftcluster members move`"
            raise
        return

    host, _ = holder_address
    port = next(port for port in count(1) if (host, port) not in by_address)
    with outside_once():
        propose(["address", holder.node_id, host, port])
    try:
        propose(["address", node_id, *address])
    finally:
        # In a longer cycle, a third member may still block the holder. Its announcements then keep trying.
        with outside_once(), suppress(*REFUSALS):
            record_address(holder.node_id, holder_address, read, propose, locate)
