"""Chooses what the operator should do first, given the active alarms. This module does no I/O."""

from collections.abc import Collection, Sequence

from raftcluster.internal.reporting.steps import Alternative, Condition, HostCommand, Loss, Step, simple_step
from raftcluster.membership.reporting.advice import MemberStanding, Situation, look_at, next_step, step_for_outsider
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.node.alarms.catalogue import kind_of


def first_step(
    situation: Situation, alarms: Sequence[ClusterAlarm], joining: Collection[str] = (), absent: Collection[str] = ()
) -> Step:
    """Return the operator's next step. There must be at least one alarm.

    Known connectivity problems come first. Missing members come next, because most commands need them.

    `joining` names the members that are still joining, and so have not reported their features yet. `absent` names the
    roster's voters that are not members and are not asking to join.
    """
    if situation.obstacle is not None:  # Even if all links are up, it blocks new connections, e.g. for held mail.
        return situation.obstacle
    if step := _connectivity_step(situation, alarms) or next_step(situation):
        return step
    if any(each.code == "clock" for each in alarms):  # A wrong clock also makes certificate dates look wrong.
        alarms = [each for each in alarms if not each.code.startswith("certificate-")]
    alarm = min(alarms, key=lambda each: (kind_of(each.code).rank, each.urgency))
    if alarm.code == "forming" and absent:
        return _complete_roster(situation, sorted(absent))
    if alarm.code == "other-cluster" and situation.outsiders:
        return step_for_outsider(situation, min(situation.outsiders))

    host = alarm.subject if alarm.subject in situation.standings else situation.me
    subjects = {each.subject for each in alarms if each.code == alarm.code}
    others = sorted(subjects.intersection(situation.standings) - {host})
    commands = [command for each in (host, *others) for command in _commands_for(situation, alarm, each)]
    conditions = []
    if kind_of(alarm.code).needs_all_members:
        conditions = [Condition("joined", name) for name in sorted(joining)]
    alternatives = [Alternative(commands, conditions)]
    if alarm.code == "quarantine-copies":
        discard = HostCommand(host, "repair", "run `raftcluster quarantine discard` with the id of each such message")
        loss = Loss([], "those messages, even if a host that has them returns after all")
        alternatives.append(Alternative([discard], [*conditions, Condition("no-copy", host)], loss))
    return Step(alarm.code, alarm.text, host, alternatives)


def _connectivity_step(situation: Situation, alarms: Sequence[ClusterAlarm]) -> Step | None:
    """Return the next step if a running host has an alarm about blocked connections, or None otherwise."""
    # The alarms of a member that is down stay active, although their cause may be gone.
    running = situation.having(MemberStanding.UP)
    obstacles = sorted(alarm for alarm in alarms if kind_of(alarm.code).is_obstacle and alarm.subject in running)
    for alarm in obstacles:
        if alarm.subject == situation.me:  # This host comes first, so that two hosts do not point at each other.
            return simple_step(alarm.code, alarm.text, *_commands_for(situation, alarm, situation.me))
    if not obstacles:
        return None
    first = obstacles[0]
    return simple_step(first.code, first.text, look_at(first.subject))


def _commands_for(situation: Situation, alarm: ClusterAlarm, host: str) -> list[HostCommand]:
    """Return the commands that clear `alarm` on `host`, which is one of the affected hosts."""
    kind = kind_of(alarm.code)
    if kind.command:
        return [situation.launcher.run(host, *kind.command.split())]
    repair = HostCommand(host, "repair", kind.repair or alarm.remedy or "do what the cause asks for")
    return [repair, situation.launcher.restart(host)] if kind.needs_restart else [repair]


def _complete_roster(situation: Situation, absent: Sequence[str]) -> Step:
    """Return the next step for a cluster that is still waiting for the roster's `absent` voters to join."""
    me = situation.me
    name, *others = absent
    cause = f"the cluster is not formed yet, because {name} is on the list of peers, but is not asking to join"
    alternatives = [
        Alternative([situation.launcher.start(name)], [Condition("stopped", name)]),
        Alternative([look_at(name)], [Condition("not-stopped", name)]),
    ]
    alternatives += [Alternative([situation.launcher.start(each)], [Condition("stopped", each)]) for each in others]
    shorten = HostCommand(me, "roster", f"take {name} off the list of peers on all hosts, and restart them")
    if_gone = Step("forming", f"{name} is gone for good", me, [Alternative([shorten], [Condition("retired", name)])])
    return Step("forming", cause, name, alternatives, if_gone)
