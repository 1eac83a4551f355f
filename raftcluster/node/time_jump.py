"""Decides when cluster time that is behind may jump to the clocks. Both functions run on the tick thread."""

from __future__ import annotations

from raftcluster.consensus.replica import Replica
from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal.machine_parts import NUMBER
from raftcluster.internal.time_jumps import check_today, is_large
from raftcluster.leases import machine as leases
from raftcluster.membership.tables import ClusterView


def can_jump(replica: Replica) -> bool:
    """Return True unless a jump might cut short a lease, an invitation or a renewal of the certificates."""
    _, last_index, _ = replica.journal.last
    if replica.engine.applied < last_index:
        return False
    now = replica.time()
    if replica.applier.tables(leases.NAME).scan(leases.EXPIRIES, NUMBER.pack(now), limit=1):
        return False
    view = ClusterView.read(replica.applier.tables("cluster"), now)
    return view.pending is None and not view.invited


def confirm_clock(replica: Replica, today: str) -> None:
    """Carry out `Members.confirm_clock`."""
    if not replica.engine.is_leader:
        remedy = "confirm the clock on the leader, which `raftcluster status` names"
        raise Rejected("this node is not the leader", subject="clock", remedy=remedy)
    now = replica.clock.now()
    if now is None:
        raise Unavailable("the leader does not know the cluster time yet", subject="clock", remedy="try again")
    wall = replica.clock.wall()
    check_today(today, wall)
    if not is_large(wall - now):
        return
    if wall < now:
        remedy = "write a backup, and restore it with --today"
        raise Rejected("cluster time is ahead of the clock, and cannot go back", subject="clock", remedy=remedy)
    replica.clock.jump(wall)
