"""Chooses among the present alarms what the operator should do first. This module does no input or output."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from raftcluster.membership.advice import START, Situation, new_step, next_step
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.status import NextStep

_CONSEQUENCES: Final = (
    "catching-up no-leader no-quorum alone member-down one-copy degraded checks-late not-ready".split()
)
"""These alarms may follow from any other, and from those that stand before them."""
_COMMANDS: Final = {
    "background": "systemctl restart raftcluster",
    "certificate-expiring": "raftcluster certs rotate",
    "postfix": "raftcluster postfix check",
    "tables-differ": "raftcluster verify",
    "training": "raftcluster greylist settings training=false",
}
"""Maps an alarm to the command that comes next, once all members are up. Other alarms need a repair, or only time."""


def first_step(
    situation: Situation, alarms: Sequence[ClusterAlarm], joining: Collection[str] = (), absent: Collection[str] = ()
) -> NextStep:
    """Return the next step, given at least one alarm. Missing members come first, because most commands need them.

    `joining` has the names of the members that have not reported their features yet. `absent` has those of the voters
    on the roster that are no members, and do not ask to join.
    """
    if step := next_step(situation):
        return step
    if any(each.code == "clock" for each in alarms):  # The dates of certificates are judged by the clocks.
        alarms = [each for each in alarms if not each.code.startswith("certificate-")]
    alarm = min(alarms, key=_rank)
    host = alarm.subject if alarm.subject in situation.standings else situation.me
    cause = str(alarm)
    if joining and alarm.code not in _CONSEQUENCES:
        cause += f"; a command that needs all members must wait until {' and '.join(sorted(joining))} can take part"
    subjects = {each.subject for each in alarms if each.code == alarm.code}
    if others := sorted(subjects.intersection(situation.standings) - {host}):
        cause += f"; do the same for {', '.join(others)}"
    step = new_step(cause, host, _COMMANDS.get(alarm.code, ""))
    return new_step(cause, min(absent), START, if_gone=step) if absent and alarm.code == "forming" else step


def _rank(alarm: ClusterAlarm) -> tuple[int, tuple[bool, ClusterAlarm]]:
    return _CONSEQUENCES.index(alarm.code) if alarm.code in _CONSEQUENCES else -1, alarm.urgency
