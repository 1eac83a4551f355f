"""Derives the one next step for a cluster in which members are missing. This module does no input or output.

The status, the alarms and the errors of a node that must not start all take their advice from here. The rules are:

1. A host whose cluster was recovered elsewhere joins the recovered cluster.
2. What may only be stopped is started first, because that loses nothing.
3. A member whose data is lost is removed or rejoins, if the others can decide and endorse that.
4. Otherwise the cluster is recovered, on the host that is likeliest to have the latest data.
5. A host with outdated data leaves the advice to a running member, unless it can see all that matters.

Where two versions of the data exist, only the operator can choose. The step then has no command.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final

from raftcluster.membership.manifests import is_endorsed
from raftcluster.status import NextStep

START: Final = "systemctl start raftcluster"
STOP: Final = "systemctl stop raftcluster"
_RESTORE: Final = "move the data directory away, and restore a backup with raftcluster restore"


class MemberStanding(Enum):
    """What a host knows about a member. The value completes a sentence that begins with the member's name."""

    UP = "runs"
    SILENT = "is down or unreachable"
    OUTSIDE = "runs, but has no link"
    FULL = "runs, but cannot write to its disk"
    MOVED = "has a new address that the other members do not know"
    EMPTY = "runs, but has lost its data"
    DAMAGED = "has data that is damaged or was put back to an earlier state"
    UNACCEPTED = "may have no key that the other members accept"
    FORKED = "runs, but has another version of the data"
    FOREIGN = "runs another cluster"
    RECOVERED = "was recovered as a new cluster"
    ORIGINAL = "still accepts changes for the original cluster"
    REMOVED = "was removed from the cluster"
    GONE = "is gone for good"


_LOST: Final = (MemberStanding.GONE, MemberStanding.DAMAGED, MemberStanding.UNACCEPTED, MemberStanding.EMPTY)
"""These members never take part again with the data that they had."""


@dataclass(frozen=True, slots=True)
class Situation:
    """The members of a cluster as the host `me` knows them. All members are given by their names."""

    me: str
    standings: Mapping[str, MemberStanding]
    """This has every member, and `me` in any case."""
    voters: Collection[str]
    endorsers: Collection[str]
    """A majority of these members must endorse the next certificates, as after a removal."""
    observers: Collection[str] = ()
    away: Collection[str] = ()
    """This has the one of two voters that has given up its vote for a stop, if there is one."""
    asleep: Collection[str] = ()
    """These members have missed a generation of certificates."""
    behind: Collection[str] = ()
    """These members are known to lack entries that another running member has committed."""
    addresses: Mapping[str, str] = field(default_factory=dict)
    """Maps each member to its host and port."""
    refusals: Mapping[str, str] = field(default_factory=dict)
    """Maps each member that is `OUTSIDE` to the reason, if that is known."""
    is_superseded: bool = False
    """This is True if a member is known to have been recovered as a new cluster, even if it is silent by now."""
    has_mail: bool = True
    has_app: bool = False
    """This is True if commands that work on a data directory need the option --app."""

    def having(self, *standings: MemberStanding) -> list[str]:
        """Return the members with one of these standings. Those that are likelier to have all data come first."""
        names = [name for name, standing in self.standings.items() if standing in standings]
        return sorted(names, key=lambda name: (self._doubts(name), name))

    def _doubts(self, name: str) -> tuple[bool, ...]:
        """Return the signs that a member lacks data, the surest first."""
        return name in self.behind, name not in self.voters, name in self.asleep, name in self.away

    def supposing(self, name: str, standing: MemberStanding) -> Situation:
        """Return the same situation with another standing of one member."""
        return replace(self, standings={**self.standings, name: standing})

    def can_change_members(self, *standings: MemberStanding) -> bool:
        """Return True if the members with these standings can decide a change of the members, and endorse it."""
        present = self.having(*standings)
        return all(is_endorsed(list(group), present) for group in (self.voters, self.endorsers or self.voters))

    def describe(self, name: str) -> str:
        """Return a sentence that says how this member is."""
        standing = self.standings[name]
        if standing is MemberStanding.OUTSIDE and name in self.asleep:
            awaited = [
                each for each in self.endorsers if self.standings.get(each) is not MemberStanding.UP and each != name
            ]
            if awaited and not self.can_change_members(MemberStanding.UP):
                return f"{name} runs, and waits for {' and '.join(sorted(awaited))} to endorse its new certificate"
            return f"{name} runs, and waits for a new certificate"
        return f"{name} {standing.value}"


def new_step(cause: str, host: str, command: str = "", if_gone: NextStep | None = None) -> NextStep:
    """Return a step. Without a `command`, the `cause` must say what to repair or to wait for."""
    return NextStep(cause=cause, host=host, command=command, if_gone=if_gone)


def to_remedy(step: NextStep) -> str:
    """Return a step and its alternatives as the remedy of an alarm or an error."""
    remedy = f"on {step['host']}: {step['command']}" if step["command"] else step["cause"]
    if step["if_gone"] is None:
        return remedy
    return f"{remedy}; if {step['host']} is gone for good, {to_remedy(step['if_gone'])}"


def while_stopped(command: str) -> str:
    """Return the shell line that stops the node, runs `command`, and starts the node again."""
    return f"{STOP} && {command} && {START}"


def next_step(situation: Situation) -> NextStep | None:
    """Return the step that comes first, or None if all members are up."""
    if _knows_too_little(situation):
        return _defer(situation)
    in_order = [
        *situation.having(MemberStanding.RECOVERED, MemberStanding.ORIGINAL),
        *situation.having(MemberStanding.REMOVED, MemberStanding.MOVED, MemberStanding.FULL),
        *_silent_non_observers(situation),
        *situation.having(MemberStanding.FORKED, MemberStanding.FOREIGN),
        *situation.having(*_LOST),
        *situation.having(MemberStanding.SILENT),
        *situation.having(MemberStanding.OUTSIDE),
    ]
    return step_for(situation, in_order[0]) if in_order else None


def step_for(situation: Situation, name: str) -> NextStep:
    """Return the first step towards a cluster in which the member `name` is up again, or is no member."""
    cause = situation.describe(name)
    me = situation.me
    match situation.standings[name]:
        case MemberStanding.SILENT:
            return _start(situation, name)
        case MemberStanding.RECOVERED:
            cause += f", and {me} still belongs to the old one; changes that only the old cluster has will be lost"
            return new_step(cause + _repair_first(name), me, _rejoin_with_token(situation, name))
        case MemberStanding.ORIGINAL:
            cause += (
                f", so {me} accepts no changes. To keep the data of {me}, stop {name}, and let it rejoin. "
                f"Otherwise {me} rejoins, and changes that only {me} has will be lost"
            )
            command = _rejoin_with_token(situation, name)
            return new_step(cause + _repair_first(name), me, command)
        case MemberStanding.REMOVED | MemberStanding.MOVED:
            return _ask_a_member(situation)
        case MemberStanding.FULL:
            return new_step(f"{cause}: free space on that disk, or see in dmesg why it hangs", name)
        case MemberStanding.FORKED | MemberStanding.FOREIGN:
            return _choose(situation, name)
        case MemberStanding.OUTSIDE | MemberStanding.UP:
            reason = situation.refusals.get(name, f"if this lasts, follow raftcluster status on {name}")
            is_other = situation.standings[name] is MemberStanding.OUTSIDE and name != me
            return new_step(f"{cause}: {reason}", name, if_gone=_stop_retired(name) if is_other else None)
        case _:
            return _go_on_without(situation, name)


def _knows_too_little(situation: Situation) -> bool:
    """Return True if this host cannot simply be replaced, and a running member knows better what else to do."""
    if situation.having(MemberStanding.RECOVERED) or situation.can_change_members(MemberStanding.UP):
        return False
    running = situation.having(MemberStanding.UP)
    match situation.standings[situation.me]:
        case MemberStanding.UNACCEPTED:  # Members may have come and gone since this host's certificates were made.
            return bool(running)
        case MemberStanding.DAMAGED:  # A third member may be damaged as well, or have later data than the second.
            return bool(running) and len(running) + len(_silent_non_observers(situation)) > 1
        case _:
            return False


def _defer(situation: Situation) -> NextStep:
    """Return the step that sends the operator of this host to a running member."""
    me = situation.me
    member = situation.having(MemberStanding.UP)[0]
    cause = (
        f"{situation.describe(me)}, and may not know how the other members are: follow raftcluster status on {member}. "
        f"If that only points back to {me}, run on {me}: "
    )
    cause += _rejoin_with_token(situation, member, is_member=True)
    return new_step(cause, member, if_gone=_stop_retired(member))


def _stop_retired(name: str) -> NextStep:
    """Return the step for a host that runs, although its operator has given it up, as by a removal that was lost."""
    return new_step(f"{name} is out of service, but its node still runs and counts as a member", name, STOP)


def _silent_non_observers(situation: Situation) -> list[str]:
    return [name for name in situation.having(MemberStanding.SILENT) if name not in situation.observers]


def _if_gone(situation: Situation, name: str) -> NextStep:
    return step_for(situation.supposing(name, MemberStanding.GONE), name)


def _start(situation: Situation, name: str) -> NextStep:
    """Return the step that starts a silent member."""
    causes = [situation.describe(name)]
    if name in situation.away:
        causes = [f"{name} has given up its vote for a stop, and is not back"]
    for other in situation.having(MemberStanding.OUTSIDE):
        reason = f": {situation.refusals[other]}" if other in situation.refusals else ""
        causes.append(situation.describe(other) + reason)
    causes.append(f"if {name} runs already, repair the network path to {situation.addresses.get(name, 'it')}")
    # The others may have removed this host, even if one of them has gone since. Their firewalls would hide that.
    if situation.can_change_members(MemberStanding.SILENT, MemberStanding.GONE):
        me = situation.me
        causes.append(f"{me} may have been removed, and if it rejoins, changes that {name} lacks will be lost")
        causes.append(
            f"if raftcluster status there does not list {me}, run on {me}: {_rejoin_with_token(situation, name)}"
        )
    return new_step("; ".join(causes), name, START, _if_gone(situation, name))


def _choose(situation: Situation, name: str) -> NextStep:
    """Return the step for a member that runs with other data. Its cause has the commands for either choice."""
    me = situation.me
    keeper = next(iter(situation.having(MemberStanding.UP)), me)
    can_replace = situation.can_change_members(MemberStanding.UP)
    others = situation.having(MemberStanding.FORKED, MemberStanding.FOREIGN)
    if can_replace:
        commands = [f"ssh {name} {STOP}", _admit(situation, name, keeper, is_member=True)]
    else:  # All members that run are moved, because one that is left out would be offered the same choice again.
        commands = [f"ssh {each} {STOP}" for each in others]
        commands.append(while_stopped(_with_app(situation, "raftcluster recover")))
        for each in situation.having(MemberStanding.UP)[1:]:
            commands += [f"ssh {each} {STOP}", _admit(situation, each, keeper, is_member=False)]
        commands += [_admit(situation, each, keeper, is_member=False) for each in others]
    cause = (
        f"{situation.describe(name)}. Choose the data to keep; what only the other side has will be lost. "
        f"To keep that of {name}, follow raftcluster status there, or if that does not list {me}, "
        f"run on {me}: {_rejoin_with_token(situation, name)}. "
        f"To keep that of {keeper}, run on {keeper}: {' && '.join(commands)}"
    )
    return new_step(cause, name, if_gone=_if_gone(situation, name))


def _go_on_without(situation: Situation, name: str) -> NextStep:
    """Return the step for a member whose data is lost."""
    if situation.can_change_members(MemberStanding.UP):
        return _replace(situation, name)
    if silent := _silent_non_observers(situation):
        return _start(situation, silent[0])
    hindered = (MemberStanding.FULL, MemberStanding.OUTSIDE, MemberStanding.FORKED)
    if situation.can_change_members(MemberStanding.UP, *hindered):  # `recover` refuses while a majority answers.
        return step_for(situation, situation.having(*hindered)[0])
    if foreign := situation.having(MemberStanding.FOREIGN):  # That may be the cluster which has taken this one's place.
        return _choose(situation, foreign[0])
    # An observer may have later data, or be stopped for its own recovery. One is tried, because there may be dozens.
    observers = situation.having(MemberStanding.SILENT)
    is_one_tried = any(each in situation.observers for each in situation.having(MemberStanding.GONE))
    if observers and not is_one_tried and set(situation.voters).difference(situation.having(MemberStanding.UP)):
        return _start(situation, observers[0])
    return _recover(situation)


def _replace(situation: Situation, name: str) -> NextStep:
    """Return the step by which the other members, who are enough for that, remove or replace this one."""
    cause = situation.describe(name)
    member = situation.having(MemberStanding.UP)[0]
    match situation.standings[name]:
        case MemberStanding.GONE:
            if situation.has_mail:
                cause += "; held mail of which it had the only copy is lost"
            return new_step(cause, member, f"raftcluster members remove {name}")
        case MemberStanding.EMPTY:
            cause += "; it replaces its former member by itself, after a minute"
            return new_step(cause, name, if_gone=_if_gone(situation, name))
        case MemberStanding.UNACCEPTED:
            command = _rejoin_with_token(replace(situation, me=name), member, is_member=True)
            if name != situation.me:
                return new_step(cause, name, command, _if_gone(situation, name))
            # Members that this host has not heard of may be down.
            cause += f"; first follow raftcluster status on {member}, until that only points back to {name}"
            return new_step(cause, name, command)
        case _:
            if_gone = None if name == situation.me else _if_gone(situation, name)
            return new_step(cause, name, while_stopped(_with_app(situation, "raftcluster rejoin")), if_gone)


def _recover(situation: Situation) -> NextStep:
    """Return the step that makes a new cluster of the best survivor."""
    lost = [name for name in situation.having(*_LOST) if name not in situation.observers]
    cause = "; ".join(map(situation.describe, lost))
    survivors = situation.having(MemberStanding.UP, MemberStanding.OUTSIDE, MemberStanding.FULL)
    if not survivors and len({*situation.voters, *situation.away}) > 1:  # `recover` refuses on the only voter.
        survivors = situation.having(MemberStanding.DAMAGED, MemberStanding.UNACCEPTED)
    if not survivors:
        return new_step(f"{cause}, and no other member has the data: {_RESTORE}", situation.me)
    host = survivors[0]
    cause += f". Too few voters are left, so {host} must begin a new cluster"
    if set(situation.voters) != {host}:
        data = "changes and held mail" if situation.has_mail else "changes"
        cause += f"; {data} that have not reached {host} will be lost"
    if situation.is_superseded:
        cause += (
            ". But if a further host has joined the recovered cluster, follow raftcluster status there instead, "
            f"and then run on {situation.me}: {_rejoin_with_token(situation, 'MEMBER')}"
        )
    elif survivors == [situation.me] and len(situation.standings) > 1:  # No member can show that it was put back.
        cause += f". If the cluster has a host that {host} does not list, that host has later data: recover there"
    # `recover` would count a node that still runs, although it can never take part again.
    stops = [f"ssh {name} {STOP}" for name in situation.having(MemberStanding.UNACCEPTED) if name != host]
    return new_step(cause, host, " && ".join([*stops, while_stopped(_with_app(situation, "raftcluster recover"))]))


def _ask_a_member(situation: Situation) -> NextStep:
    """Return the step for this host if it was removed or has moved. Firewalls may hide the members from it then."""
    me = situation.me
    cause = situation.describe(me)
    members = situation.having(MemberStanding.UP, MemberStanding.OUTSIDE) or situation.having(MemberStanding.SILENT)
    if not members:
        remedy = "invite it on a member, and run raftcluster rejoin --invited ADDRESS here"
        return new_step(f"{cause}: {remedy}; if no member is left, {_RESTORE}", me)
    if situation.standings[me] is MemberStanding.MOVED:
        return new_step(cause, members[0], f"raftcluster members move {me} {situation.addresses[me]}")
    cause += "; if it is to be a member again, it rejoins"
    if situation.has_mail:
        cause += " with the held mail that it has"
    # A member that was put back to a snapshot may not know of the removal.
    cause += f"{_repair_first(members[0])}, and count {me} as gone for good in it"
    if situation.standings[members[0]] is MemberStanding.SILENT:  # Only the operator knows if that one still exists.
        command = f"ssh {me} {STOP} && {_admit(situation, me, members[0], is_member=False)}"
        return new_step(cause, members[0], command, _ask_a_member(situation.supposing(members[0], MemberStanding.GONE)))
    rejoin = new_step(cause, me, _rejoin_with_token(situation, members[0]))
    silent = _silent_non_observers(situation)
    if silent and situation.having(MemberStanding.UP) and not situation.can_change_members(MemberStanding.UP):
        cause = f"{situation.describe(me)}, and too few members run to admit it: {situation.describe(silent[0])}"
        return new_step(cause, silent[0], START, if_gone=rejoin)
    return rejoin


def _repair_first(member: str) -> str:
    """Return the condition for joining the cluster of `member`, whose state a host outside of it cannot see."""
    return f"; if raftcluster status on {member} misses a member, take the step there first"


def _rejoin_with_token(situation: Situation, member: str, *, is_member: bool = False) -> str:
    """Return the shell line by which this host gets a token from `member`, and rejoins with it."""
    invite = _invite(situation, situation.me, is_member=is_member)
    return while_stopped(f"ssh {member} {invite} | {_rejoin(situation, member)}")


def _admit(situation: Situation, name: str, member: str, *, is_member: bool) -> str:
    """Return the shell line on `member` that lets the stopped host `name` rejoin, and starts it."""
    invite = _invite(situation, name, is_member=is_member)
    return f"{invite} | ssh {name} {_rejoin(situation, member)} && ssh {name} {START}"


def _invite(situation: Situation, name: str, *, is_member: bool) -> str:
    """Return the command that prints a token for the host `name`."""
    invite = f"raftcluster members replace {name} {name}" if is_member else f"raftcluster invite {name}"
    if name in situation.observers and not is_member:
        invite += " --observer"
    if source := _ip_address(situation.addresses.get(name, "")):
        invite += f" --address {source}"
    return invite


def _rejoin(situation: Situation, member: str) -> str:
    """Return the command that reads a token, and rejoins through `member`."""
    return _with_app(situation, f"raftcluster rejoin --invited {situation.addresses.get(member, 'ADDRESS')}")


def _ip_address(address: str) -> str:
    """Return the host of HOST:PORT if it is an IP address, and otherwise an empty text."""
    try:
        return str(ipaddress.ip_address(address.rpartition(":")[0].strip("[]")))
    except ValueError:
        return ""


def _with_app(situation: Situation, command: str) -> str:
    return f"{command} --app MODULE:NAME" if situation.has_app else command
