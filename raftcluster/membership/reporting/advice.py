"""Advice for the operator: the single next step for a cluster with missing members. This module does no I/O.

The status, the alarms, and the errors of a node that must not start all get their advice from here. The rules are:

1. A known network blocker is fixed first. While it lasts, nothing else is suggested.
2. A host whose cluster was recovered elsewhere joins the recovered cluster.
3. A member that may merely be stopped is started first, because that loses nothing. If it is already running, the
   network is repaired.
4. A member that has lost its data is removed or rejoins, if the other members can commit and endorse that change.
5. Otherwise the cluster is recovered on the host that is most likely to have the latest data.
6. A host whose view of the cluster may be too stale refers the operator to a running member for advice.

If two versions of the data exist, only the operator can choose between them. The step then offers an alternative for
each.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, NamedTuple

from raftcluster.internal.arguments import host_of, is_address
from raftcluster.internal.reporting.steps import (
    Alternative,
    Condition,
    HostCommand,
    Loss,
    Step,
    simple_step,
    some_names,
)
from raftcluster.internal.system.launcher import Launcher
from raftcluster.membership.trust.manifests import is_endorsed

SOME_MEMBER: Final = "MEMBER"
"""Placeholder for a host whose name is not known here."""
_MAX_MEMBERS_NAMED: Final = 3
"""Maximum number of members that a condition lists by name.

With more members, the condition refers to the status instead, so that the advice fits on one screen.
"""


class MemberStanding(Enum):
    """A member's state as this host sees it. Each value completes a sentence that starts with the member's name."""

    UP = "runs"
    SILENT = "is down or unreachable"
    OUTSIDE = "runs, but has no link"
    FULL = "runs, but cannot write to its disk"
    MOVED = "has a new address that the other members do not know"
    EMPTY = "runs, but has lost its data"
    DAMAGED = "has data that is damaged or was rolled back to an earlier state"
    UNACCEPTED = "may have no key that the other members accept"
    FORKED = "runs, but has another version of the data"
    FOREIGN = "runs another cluster"
    RECOVERED = "was recovered as a new cluster"
    ORIGINAL = "still accepts changes for the original cluster"
    REMOVED = "was removed from the cluster"
    GONE = "is gone for good"

    @property
    def code(self) -> str:
        """The `Step.code` of the advice for a member with this standing, such as `member-silent`."""
        return f"member-{self.name.lower()}"


_LOST: Final = (MemberStanding.GONE, MemberStanding.DAMAGED, MemberStanding.UNACCEPTED, MemberStanding.EMPTY)
"""Standings of members that are assumed to be unable to participate again with the data they had."""


@dataclass(frozen=True, slots=True)
class Situation:
    """The state of a cluster's members as seen from the host `me`. Members are identified by name."""

    me: str
    standings: Mapping[str, MemberStanding]
    """The standing of every member, and of any other host whose cluster takes precedence. Always includes `me`."""
    voters: Collection[str]
    endorsers: Collection[str]
    """The voters that sign the next certificate generation, for example after a removal. A majority is needed."""
    observers: Collection[str] = ()
    away: Collection[str] = ()
    """In a cluster of two voters, the one that gave up its vote for a planned stop, if any."""
    outdated: Collection[str] = ()
    """Members that have an outdated certificate, because they missed a generation."""
    behind: Collection[str] = ()
    """Members known to lack entries that another running member has committed."""
    leaderless: Collection[str] = ()
    """Running members that report having no leader. Filled in only on a stopped host."""
    unreadable: Collection[str] = ()
    """Members whose tables or log cannot be opened, so that not even `recover` can use them."""
    addresses: Mapping[str, str] = field(default_factory=dict)
    """The host and port of each member."""
    refusals: Mapping[str, str] = field(default_factory=dict)
    """For each member that is `OUTSIDE`, the reason why its link is refused, if known."""
    is_superseded: bool = False
    """True if some member is known to have been recovered as a new cluster, even if it has since gone silent."""
    has_mail: bool = True
    launcher: Launcher = field(default_factory=Launcher)
    outsiders: Collection[Outsider] = ()
    obstacle: Step | None = None
    """The step that removes a known blocker between this host and the others, such as a firewall."""
    left_out: Collection[str] = ()
    """Members that cannot endorse the generation that is waiting for endorsements, because it excludes them."""
    has_caught_up: bool = True
    """False if this host's node has never been up to date since it started."""
    leaving: Collection[str] = ()
    """The member that is being removed, if any. No other member can be removed before it."""
    nameless: Collection[str] = ()
    """Members whose host names do not resolve on this host."""
    removable: Collection[str] = ()
    """The member that is `away`, if the only voter can remove it alone."""

    def having(self, *standings: MemberStanding) -> list[str]:
        """Return the members with one of the given standings. Those most likely to have all the data come first."""
        names = [name for name, standing in self.standings.items() if standing in standings]
        return sorted(names, key=lambda name: (self._staleness(name), name))

    def _staleness(self, name: str) -> tuple[bool, ...]:
        """Return a sort key that puts members that may lack data last.

        The key has one flag for each sign of missing data, starting with the strongest.
        """
        return name in self.behind, name not in self.voters, name in self.outdated, name in self.away

    def supposing(self, name: str, standing: MemberStanding) -> Situation:
        """Return a copy of this situation in which the member `name` has the given standing."""
        return replace(self, standings={**self.standings, name: standing})

    def can_change_members(self, *standings: MemberStanding) -> bool:
        """Return True if the members with the given standings suffice to commit and endorse a membership change."""
        present = self.having(*standings)
        signing = [name for name in present if name not in self.left_out]
        staying = [name for name in self.voters if name not in self.leaving] or self.voters
        can_commit = is_endorsed(self.voters, present) and is_endorsed(staying, present)
        return can_commit and is_endorsed(self.endorsers or self.voters, signing)

    def describe(self, name: str) -> str:
        """Return a sentence that describes the state of the member `name`."""
        standing = self.standings[name]
        if standing is MemberStanding.OUTSIDE and name in self.outdated:
            others = [endorser for endorser in self.endorsers if endorser != name]
            awaited = [other for other in others if self.standings.get(other) is not MemberStanding.UP]
            if awaited and not self.can_change_members(MemberStanding.UP):
                names = " and ".join(sorted(awaited))
                return f"{name} is running and is waiting for {names} to endorse its new certificate"
            return f"{name} is running and is waiting for a new certificate"
        return f"{name} {standing.value}"


class Outsider(NamedTuple):
    """A host that should be a member, but runs another cluster."""

    name: str
    address: str
    is_rival: bool
    """True if both clusters keep accepting changes because neither yields to the other."""
    is_observer: bool = False
    """True if the roster lists the host as an observer."""


def next_step(situation: Situation) -> Step | None:
    """Return the most urgent step, or None if all members are up."""
    in_order = [
        *situation.having(MemberStanding.RECOVERED, MemberStanding.ORIGINAL),
        *situation.having(MemberStanding.REMOVED, MemberStanding.MOVED, MemberStanding.FULL),
        *_silent_non_observers(situation),
        *situation.having(MemberStanding.FORKED, MemberStanding.FOREIGN),
        *situation.having(*_LOST),
        *situation.having(MemberStanding.SILENT),
        *situation.having(MemberStanding.OUTSIDE),
    ]
    if not in_order:
        return None
    if situation.obstacle is None and _may_have_stale_view(situation):
        return _refer_to_member(situation)
    return step_for(situation, in_order[0])


def step_for(situation: Situation, name: str) -> Step:
    """Return the first step toward a cluster in which `name` is either up again or no longer a member."""
    if situation.obstacle is not None:
        return situation.obstacle
    match situation.standings[name]:
        case MemberStanding.SILENT:
            return _start(situation, name)
        case MemberStanding.RECOVERED:
            return _follow_recovery(situation, name)
        case MemberStanding.ORIGINAL:
            return _yield_to_original(situation, name)
        case MemberStanding.REMOVED:
            return replace(_ask_a_member(situation), opening=[_retire(situation)])
        case MemberStanding.MOVED:
            return _ask_a_member(situation)
        case MemberStanding.FULL:
            repair = HostCommand(name, "repair", "free space on the node's disk, or check dmesg to see why it hangs")
            return _step(situation, name, name, [Alternative([repair])])
        case MemberStanding.FORKED | MemberStanding.FOREIGN:
            return _choose(situation, name)
        case MemberStanding.OUTSIDE | MemberStanding.UP:
            return _wait_for_link(situation, name)
        case _:
            return _handle_lost_data(situation, name)


def step_for_outsider(situation: Situation, outsider: Outsider) -> Step:
    """Return the first step toward uniting this cluster's hosts and the `outsider` in a single cluster."""
    me = situation.me
    name = outsider.name
    cause = f"{name} should be a member, but runs another cluster"
    alternatives = [Alternative([look_at(name)])]
    if outsider.is_rival:
        situation = replace(
            situation,
            addresses={**situation.addresses, name: outsider.address},
            observers=[*situation.observers, name] if outsider.is_observer else situation.observers,
        )
        keep_other = Condition("keep", name)
        own_side = _only_on(situation, *situation.standings)
        alternatives = [
            Alternative([look_at(name)], [keep_other, Condition("incomplete", name)]),
            Alternative(_rejoin_with_token(situation, name, me), [Condition("keep", me)], _only_on(situation, name)),
            Alternative(_rejoin_with_token(situation, me, name), [keep_other, Condition("complete", name)], own_side),
        ]
    if_gone = _stop_decommissioned(situation, name, "other-cluster", cause)
    return Step("other-cluster", cause, name, alternatives, if_gone)


def look_at(host: str) -> HostCommand:
    """Return the instruction that refers the operator to the status of a better-informed host."""
    return HostCommand(host, "look", "follow raftcluster status there")


def restore_backup(host: str, *conditions: Condition) -> Alternative:
    """Return the last resort for a cluster in which no member has the data: restoring a backup."""
    restore = HostCommand(
        host, "restore", "move the data directory away, and restore a backup with `raftcluster restore`"
    )
    return Alternative([restore], conditions, Loss([], "all changes since the backup"))


def _step(
    situation: Situation,
    name: str,
    host: str,
    alternatives: list[Alternative],
    *,
    detail: str = "",
    if_gone: Step | None = None,
) -> Step:
    """Build a step caused by the standing of the member `name`. `detail` is appended to the description."""
    return Step(situation.standings[name].code, situation.describe(name) + detail, host, alternatives, if_gone)


def _may_have_stale_view(situation: Situation) -> bool:
    """Return True if this host's view of the cluster may be too stale to tell whether the host can be replaced.

    The operator is then referred to a running member for advice.
    """
    if situation.having(MemberStanding.RECOVERED):
        return False
    running = situation.having(MemberStanding.UP)
    if situation.can_change_members(MemberStanding.UP):
        # If these members still have no leader, this host's list of voters is probably out of date.
        return set(running) <= set(situation.leaderless)
    match situation.standings[situation.me]:
        case MemberStanding.UNACCEPTED:  # Members may have come and gone since this host's certificates were issued.
            return bool(running)
        case MemberStanding.DAMAGED:  # A third member may be damaged too, or have newer data than the second.
            return bool(running) and len(running) + len(_silent_non_observers(situation)) > 1
        case _:
            return False


def _refer_to_member(situation: Situation) -> Step:
    """Return the step that refers this host's operator to a running member."""
    me = situation.me
    member = situation.having(MemberStanding.UP)[0]
    alternatives = [Alternative([look_at(member)])]
    # The other members must endorse a replacement. This host knows who they are, unless it missed their certificates.
    has_missed_certificates = situation.standings[me] is MemberStanding.UNACCEPTED
    if has_missed_certificates or situation.can_change_members(MemberStanding.UP, MemberStanding.SILENT):
        rejoin = _rejoin_with_token(situation, me, member, is_member=True)
        alternatives.append(Alternative(rejoin, [Condition("points-back", member, me)]))
    detail = ", and may not know the state of the other members"
    return _step(situation, me, member, alternatives, detail=detail, if_gone=_stop_retired(situation, member))


def _stop_retired(situation: Situation, name: str) -> Step:
    """Return the step that stops a decommissioned host whose node still runs.

    Such a host can still count as a member, for example if the record of its removal was lost.
    """
    cause = f"{name} is out of service, but its node still runs and counts as a member"
    return _stop_decommissioned(situation, name, "member-retired", cause)


def _stop_decommissioned(situation: Situation, name: str, code: str, cause: str) -> Step:
    """Return an `if_gone` step for a host that still answers, and so can be gone only by the operator's decision."""
    step = simple_step(code, cause, situation.launcher.stop(name))
    return replace(step, premise=f"{name} was decommissioned but still runs")


def _retire(situation: Situation, *conditions: Condition) -> Alternative:
    """Return the alternative in which this host goes on alone after its removal, or is cleared."""
    me = situation.me
    text = "goes on alone; without --keep-data, it deletes the data"
    destroy = situation.launcher.run_offline(me, "destroy", "--this-host", "--keep-data", text=text)
    return Alternative([destroy], [*conditions, Condition("retired", me)])


def _silent_non_observers(situation: Situation) -> list[str]:
    return [name for name in situation.having(MemberStanding.SILENT) if name not in situation.observers]


def _if_gone(situation: Situation, name: str) -> Step:
    return step_for(situation.supposing(name, MemberStanding.GONE), name)


def _only_on(situation: Situation, *names: str) -> Loss:
    """Return a `Loss` that describes the data that exists only on the given hosts."""
    data = "changes and held mail" if situation.has_mail else "changes"
    return Loss(names, f"the {data} that exist only on {some_names(names, 'or')}")


def _start(situation: Situation, name: str) -> Step:
    """Return the step that starts a silent member, or repairs the network if that member is already running."""
    me = situation.me
    silent = situation.having(MemberStanding.SILENT)
    is_cut_off = situation.standings.keys() == {me, *silent}
    detail = ", and has given up its vote for a stop" if name in situation.away else ""
    repair = "repair the network path"
    if name in situation.nameless:
        detail += ", and its host name no longer resolves"
        repair = "restore its host name, and check the network path"
    if is_cut_off and len(silent) > 1:
        detail += f", and {me} cannot reach any other member either, so check its network"
    for other in situation.having(MemberStanding.OUTSIDE):
        detail += f", while {situation.describe(other)}"
        if other in situation.refusals:
            detail += f": {situation.refusals[other]}"

    start = situation.launcher.start(name)
    if len(silent) > 1:
        start = start._replace(text=", ".join(filter(None, [start.text, "and likewise on each other stopped member"])))
    path = f"from {me} to {situation.addresses.get(name, name)}"
    network = HostCommand(name, "network", f"if its status shows {me} as unreachable, {repair} {path}")
    look = HostCommand(name, "look", "otherwise follow raftcluster status there")
    alternatives = [
        Alternative([start], [Condition("stopped", name)]),
        Alternative([network, look], [Condition("not-stopped", name)]),
    ]
    # The silent member may have moved on without this host through a removal, recovery or restore, and its firewall
    # would hide that. A host whose own side still has a majority does not follow it.
    if not situation.can_change_members(MemberStanding.UP):
        conditions = [Condition("unlisted", name, me), Condition("complete", name)]
        alternatives.append(Alternative(_rejoin_with_token(situation, me, name), conditions, _only_on(situation, me)))

    # Nothing tells a host that it was removed long ago, because the members' firewalls keep it out. However, the first
    # host to start after a stop of all nodes sees the same, and that is more common.
    if is_cut_off and not situation.has_caught_up and situation.can_change_members(MemberStanding.SILENT):
        detail += f", or {'it' if len(silent) > 1 else me} was removed while it was down"
        alternatives.insert(1, _retire(situation, Condition("unlisted", name, me)))

    if_gone = _if_gone(situation, name)
    step = _step(situation, name, name, alternatives, detail=detail, if_gone=if_gone)
    if if_gone.code == step.code or any(each.needs_another_host for each in if_gone.alternatives):
        return replace(step, stand_in=_stand_in(situation, name))
    return step


def _stand_in(situation: Situation, name: str) -> Alternative:
    """Return the alternative for the case that `name` is gone: follow the same advice with another host in its place.

    That host is another unreachable member, or one that joined after this host last saw the cluster.
    """
    others = set(situation.having(MemberStanding.SILENT)) - {name}
    members = sorted(situation.standings.keys() - others)
    summary = _summary(situation, members, f"{name} and those that {situation.me} reaches")
    conditions = [Condition("gone", name), Condition("later-host", situation.me, members=members, summary=summary)]
    look = HostCommand(SOME_MEMBER, "look", f"follow this advice with that host and its address in place of {name}")
    return Alternative([look], conditions)


def _summary(situation: Situation, members: Collection[str], words: str) -> str:
    """Return the phrase `words` to use instead of listing `members`, or "" if they should be listed by name.

    The phrase is used if there are too many to name, and only on a running node, because only its status lists the
    members.
    """
    is_running = situation.standings[situation.me] is MemberStanding.UP
    return words if is_running and len(members) > _MAX_MEMBERS_NAMED else ""


def _wait_for_link(situation: Situation, name: str) -> Step:
    """Return the step for a member that is running but has no link."""
    alternatives = [Alternative([HostCommand(name, "wait", "wait for the link")])]
    detail = ""
    if name in situation.refusals:
        # A refusal only shows that its two ends disagree. If a majority disagrees with this host, the fault is here.
        host = situation.me if is_endorsed(situation.voters, situation.refusals) else name
        alternatives = [Alternative([HostCommand(host, "repair", f"correct this: {situation.refusals[name]}")])]
        detail = ", because the link is refused"
    if situation.standings[name] is not MemberStanding.OUTSIDE or name == situation.me:
        return _step(situation, name, name, alternatives, detail=detail)
    alternatives.append(Alternative([look_at(name)], [Condition("lasts")]))
    return _step(situation, name, name, alternatives, detail=detail, if_gone=_stop_retired(situation, name))


def _follow_recovery(situation: Situation, name: str) -> Step:
    """Return the step that moves this host to the new cluster that the member `name` was recovered as."""
    me = situation.me
    alternatives = _join(situation, name, loss=_only_on(situation, me))
    return _step(situation, name, me, alternatives, detail=f", and {me} still belongs to the old one")


def _yield_to_original(situation: Situation, name: str) -> Step:
    """Return the step for this host if it was recovered or restored while the original cluster still works."""
    me = situation.me
    later = HostCommand(name, "repair", f"once {me} accepts changes, invite this host there, and let it rejoin")
    alternatives = [
        *_join(situation, name, Condition("keep", name), loss=_only_on(situation, me)),
        Alternative([situation.launcher.stop(name), later], [Condition("keep", me)], _only_on(situation, name)),
    ]
    return _step(situation, name, me, alternatives, detail=f", so {me} accepts no changes")


def _choose(situation: Situation, name: str) -> Step:
    """Return the step for a running member whose data differs from this host's. The operator picks a side to keep."""
    me = situation.me
    launcher = situation.launcher
    up = situation.having(MemberStanding.UP)
    keeper = up[0] if up else me
    if situation.can_change_members(MemberStanding.UP):
        losers = [name]
        commands = _rejoin_with_token(situation, name, keeper, is_member=True)
    else:
        # Move all running members, because any that was left out would be offered the same choice again.
        losers = situation.having(MemberStanding.FORKED, MemberStanding.FOREIGN)
        commands = [*map(launcher.stop, losers), *launcher.while_stopped(keeper, "recover")]
        for other in up[1:]:
            commands += _rejoin_with_token(situation, other, keeper)
        for loser in losers:
            commands += _admit(situation, loser, keeper, is_member=False)
    keep_other = Condition("keep", name)
    own_side = _only_on(situation, *(up or [me]))
    alternatives = [
        Alternative([look_at(name)], [keep_other], own_side),
        Alternative(_rejoin_with_token(situation, me, name), [keep_other, Condition("unlisted", name, me)], own_side),
    ]
    # The other side has never seen this stopped host, so it offers no step that would replace it.
    if situation.standings[me] is MemberStanding.DAMAGED and situation.can_change_members(MemberStanding.FORKED):
        rejoin = _rejoin_with_token(situation, me, name, is_member=True)
        alternatives.append(Alternative(rejoin, [keep_other, Condition("points-back", name, me)], own_side))
    if keeper not in situation.unreadable:
        alternatives.append(Alternative(commands, [Condition("keep", keeper)], _only_on(situation, *losers)))
    return _step(situation, name, name, alternatives, if_gone=_if_gone(situation, name))


def _handle_lost_data(situation: Situation, name: str) -> Step:
    """Return the step for a member whose data is lost."""
    is_retired_partner = name in situation.removable and situation.standings[name] is MemberStanding.GONE
    has_quorum = is_endorsed(situation.voters, situation.having(MemberStanding.UP))
    if situation.can_change_members(MemberStanding.UP) or (is_retired_partner and has_quorum):
        return _replace(situation, name)
    if silent := _silent_non_observers(situation):
        return _start(situation, silent[0])
    impaired = (MemberStanding.FULL, MemberStanding.OUTSIDE, MemberStanding.FORKED)
    if situation.can_change_members(MemberStanding.UP, *impaired):  # `recover` refuses while a majority answers.
        return step_for(situation, situation.having(*impaired)[0])
    if foreign := situation.having(MemberStanding.FOREIGN):  # That may be the cluster that replaced this one.
        return _choose(situation, foreign[0])
    # An observer may have newer data, or be stopped for its own recovery. Try only one, because there may be dozens.
    observers = situation.having(MemberStanding.SILENT)
    is_one_tried = any(gone in situation.observers for gone in situation.having(MemberStanding.GONE))
    if observers and not is_one_tried and set(situation.voters).difference(situation.having(MemberStanding.UP)):
        return _start(situation, observers[0])
    return _recover(situation)


def _replace(situation: Situation, name: str) -> Step:
    """Return the step that removes or replaces the member `name`. Enough other members must be up to do so."""
    launcher = situation.launcher
    member = situation.having(MemberStanding.UP)[0]
    standing = situation.standings[name]
    if standing is MemberStanding.GONE:
        loss = Loss([name], f"the held mail of which {name} had the only copy") if situation.has_mail else None
        return _step(
            situation, name, member, [Alternative([launcher.run(member, "members", "remove", name)], (), loss)]
        )

    is_me = name == situation.me
    if standing is MemberStanding.EMPTY:
        alternatives = [
            Alternative([HostCommand(name, "wait", "wait a minute, until it has replaced its former member")])
        ]
    elif standing is MemberStanding.DAMAGED:
        alternatives = [Alternative(launcher.while_stopped(name, "rejoin"))]
    elif is_me:
        # Members that this host has not heard of may be down.
        rejoin = _rejoin_with_token(situation, name, member, is_member=True)
        alternatives = [
            Alternative(rejoin, [Condition("points-back", member, situation.me)]),
            Alternative([look_at(member)]),
        ]
    else:
        alternatives = [Alternative(_rejoin_with_token(situation, name, member, is_member=True))]
    return _step(situation, name, name, alternatives, if_gone=None if is_me else _if_gone(situation, name))


def _recover(situation: Situation) -> Step:
    """Return the step that recovers the best survivor as a new cluster."""
    me = situation.me
    launcher = situation.launcher
    lost = [name for name in situation.having(*_LOST) if name not in situation.observers]
    cause = " and ".join(map(situation.describe, lost or situation.having(*_LOST)))
    survivors = _survivors(situation)
    if not survivors:
        # A former member may have been recovered, or may still run the cluster from which this one was recovered.
        conditions = [Condition("other-host"), Condition("complete", SOME_MEMBER)]
        join = Alternative(_rejoin_with_token(situation, me, SOME_MEMBER), conditions, _only_on(situation, me))
        alternatives = [restore_backup(me, Condition("no-member")), join]
        return Step("data-lost", f"{cause}, and no other member has the data", me, alternatives)

    host = min(survivors, key=lambda name: name in situation.leaving)
    # `recover` would count a node that is still running, even though it can never participate again.
    running = situation.having(MemberStanding.UNACCEPTED)
    running += [name for name in situation.having(MemberStanding.DAMAGED) if name in situation.behind]
    # It also refuses while a quorum runs, even one that can never change the members again.
    up = situation.having(MemberStanding.UP)
    quorum = [name for name in up if name not in situation.observers] if is_endorsed(situation.voters, up) else []
    commands = [launcher.stop(name) for name in (*running, *quorum) if name != host]
    commands += launcher.while_stopped(host, "recover")
    for name in quorum:
        if name != host and name not in situation.leaving:
            commands += _admit(situation, name, host, is_member=False)
    others = sorted(situation.standings.keys() - {host})
    has_all_data = set(situation.voters) == {host} and situation.standings[host] is not MemberStanding.DAMAGED
    loss = _only_on(situation, *others) if others and not has_all_data else None
    alternatives = [Alternative(commands, (), loss)]
    # A host may have joined a recovered cluster. Also, a sole survivor has no peer to tell it that it was rolled back.
    if situation.is_superseded or (survivors == [me] and others):
        members = sorted(situation.standings)
        summary = _summary(situation, members, f"those that {me} lists")
        alternatives = [
            Alternative(commands, [Condition("no-later-host", me, members=members, summary=summary)], loss),
            *_join(situation, SOME_MEMBER, Condition("later-host", me, members=members), loss=_only_on(situation, me)),
        ]
    # A host with outdated data may have missed that the survivor was removed.
    if_gone = _stop_retired(situation, host) if host != me and situation.standings[me] in _LOST else None
    return Step("quorum-lost", f"{cause}, so {host} must start a new cluster", host, alternatives, if_gone)


def _survivors(situation: Situation) -> list[str]:
    """Return the members on which the cluster can be recovered, the best first. Outdated data is the last resort."""
    if running := situation.having(MemberStanding.UP, MemberStanding.OUTSIDE, MemberStanding.FULL):
        return running
    if len({*situation.voters, *situation.away}) > 1:
        outdated = situation.having(MemberStanding.DAMAGED, MemberStanding.UNACCEPTED)
    elif situation.observers:  # `recover` refuses on a sole voter unless it is excluded, which needs a peer.
        outdated = situation.having(MemberStanding.DAMAGED)
    else:
        outdated = []
    return [name for name in outdated if name not in situation.unreadable]


def _ask_a_member(situation: Situation) -> Step:
    """Return the step for this host after it was removed or has changed its address.

    In both cases the members' firewalls may block this host, so running members can appear to be down.
    """
    me = situation.me
    launcher = situation.launcher
    members = situation.having(MemberStanding.UP, MemberStanding.OUTSIDE) or situation.having(MemberStanding.SILENT)
    if not members:
        rejoin = HostCommand(me, "repair", "invite this host on a member, and run raftcluster rejoin --invited ADDRESS")
        return _step(situation, me, me, [Alternative([rejoin]), restore_backup(me, Condition("no-member"))])
    member = members[0]
    if situation.standings[me] is MemberStanding.MOVED:
        move = launcher.run(member, "members", "move", me, situation.addresses[me])
        return _step(situation, me, member, [Alternative([move])])
    if situation.standings[member] is MemberStanding.SILENT:  # Only the operator knows if that member still exists.
        if_gone = _ask_a_member(situation.supposing(member, MemberStanding.GONE))
        step = _step(situation, me, member, _join(situation, member), if_gone=if_gone)
        return replace(step, stand_in=_stand_in(situation, member))

    step = _step(situation, me, me, _join(situation, member))
    silent = _silent_non_observers(situation)
    if silent and situation.having(MemberStanding.UP) and not situation.can_change_members(MemberStanding.UP):
        start = Alternative([launcher.start(silent[0])], [Condition("stopped", silent[0])])
        alternatives = [start, Alternative([look_at(member)])]
        detail = f", and too few members are running to admit it, because {situation.describe(silent[0])}"
        return _step(situation, me, silent[0], alternatives, detail=detail, if_gone=step)
    return step


def _join(situation: Situation, member: str, *conditions: Condition, loss: Loss | None = None) -> list[Alternative]:
    """Return the advice for moving this host to the cluster of `member`.

    This host cannot see whether all members of that cluster are up, so there is an alternative for each case.
    """
    rejoin = _rejoin_with_token(situation, situation.me, member)
    return [
        Alternative(rejoin, [*conditions, Condition("complete", member)], loss),
        Alternative([look_at(member)], [*conditions, Condition("incomplete", member)]),
    ]


def _rejoin_with_token(situation: Situation, name: str, member: str, *, is_member: bool = False) -> list[HostCommand]:
    """Return the commands that stop the host `name` and rejoin it with a token from `member`."""
    return [situation.launcher.stop(name), *_admit(situation, name, member, is_member=is_member)]


def _admit(situation: Situation, name: str, member: str, *, is_member: bool) -> list[HostCommand]:
    """Return the commands that rejoin the stopped host `name` through `member` and then start it."""
    launcher = situation.launcher
    invite = ["members", "replace", name, name] if is_member else ["invite", name]
    if name in situation.observers and not is_member:
        invite += ["--observer"]
    source = host_of(situation.addresses.get(name, ""))
    if is_address(source):
        invite += ["--address", source]
    rejoin = ["rejoin", "--invited", situation.addresses.get(member, "ADDRESS")]
    return [
        launcher.run(member, *invite),
        launcher.run_offline(
            name, *rejoin, action="enter-token", text="enter the token printed by the previous command"
        ),
        launcher.start(name),
    ]
