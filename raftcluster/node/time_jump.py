"""Decides when lagging cluster time may jump forward to the wall clocks. Runs on the tick thread."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from raftcluster.consensus.replica import Replica
from raftcluster.errors import Refusal, Rejected, Unavailable
from raftcluster.internal.error_classes import with_code
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.timing.time_jumps import (
    BELIEVED_MS,
    Perishable,
    believed_ms,
    check_today,
    describe_days,
    unconfirmed_ms,
)
from raftcluster.leases import machine as leases
from raftcluster.membership.state.tables import ClusterTables, ClusterView

log = get_queued_logger("raftcluster.node")


def supervise_clock(replica: Replica, perishables: Sequence[Perishable]) -> None:
    """Install the callbacks with which the replica's clock checks the tables before cluster time jumps forward."""
    replica.clock.can_jump = partial(_can_jump, replica)
    replica.clock.believed_ms = partial(_believed_ms, replica, perishables)
    replica.clock.has_applied_all = partial(_has_applied_all, replica)
    replica.clock.on_held_back = _log_held_back


def _believed_ms(replica: Replica, perishables: Sequence[Perishable]) -> float:
    members = ClusterTables(replica.applier.tables("cluster")).live_members()
    return believed_ms(len(members), perishables, replica.applier.tables)


def _has_applied_all(replica: Replica) -> bool:
    _, last_index, _ = replica.journal.last
    return replica.engine.applied >= last_index


def _log_held_back(lag_ms: float) -> None:
    """Log a warning that cluster time is held back.

    The `clock` alarm reports this too, but the application may exit before that alarm is raised.
    """
    log.warning(
        "cluster time is held back by %s, because no second host confirms this host's clock; nothing expires or falls "
        "due by that date (if it is wrong, set the clock; if it is right, start another member, or run "
        "raftcluster members confirm-clock YYYY-MM-DD, which is node.members.confirm_clock in Python)",
        describe_days(lag_ms),
    )


def _can_jump(replica: Replica) -> bool:
    """Return True if cluster time can jump without cutting short a lease, an invitation or a certificate renewal.

    Returns False while the log has unapplied entries, because the tables may then be outdated.
    """
    if not _has_applied_all(replica):
        return False
    now = replica.time()
    if replica.applier.tables(leases.NAME).scan(leases.EXPIRIES, NUMBER.pack(now), limit=1):
        return False
    view = ClusterView.read(replica.applier.tables("cluster"), now)
    return view.pending is None and not view.invited


def confirm_clock(replica: Replica, today: str) -> None:
    """Implement `Members.confirm_clock`: let cluster time jump to the leader's clock if that matches `today`."""
    if not replica.engine.is_leader:
        remedy = "confirm the clock on the leader; `raftcluster status` shows which node that is"
        raise with_code(Refusal, Rejected.code, "this node is not the leader", subject="clock", remedy=remedy)
    now = replica.clock.now()
    if now is None:
        raise Unavailable("the leader does not know the cluster time yet", subject="clock", remedy="try again")
    wall = replica.clock.wall()
    check_today(today, wall)
    if wall < now - BELIEVED_MS:
        remedy = "write a backup, and restore it with --today"
        raise Rejected("cluster time is ahead of the clock, and cannot go back", subject="clock", remedy=remedy)
    if unconfirmed_ms(now, wall):
        replica.clock.jump(wall)
