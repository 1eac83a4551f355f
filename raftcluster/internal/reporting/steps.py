"""The advice of `raftcluster status` as structured data, called a *step*. This module does no I/O.

A step has a cause and alternatives. Each alternative has conditions, commands with their hosts, and the data that it
loses. Each of these has a machine-readable code next to its human-readable text, so that no program has to parse the
text.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from raftcluster.internal.error_classes import OTHER_CASES
from raftcluster.status import AlternativeRow, CommandRow, ConditionCode, ConditionRow, LossRow, NextStep, StepAction

NAMES_SHOWN: Final = 5
"""Maximum number of hosts listed by name in a message."""

_CONDITIONS: Final[dict[ConditionCode, str]] = {
    "stopped": "the node on {host} is stopped",
    "not-stopped": "the node on {host} is running, or fails to start",
    "gone": "{host} or its data is lost for good",
    "retired": "{host} should not join again",
    "complete": "raftcluster status on {host} shows all members up",
    "incomplete": "raftcluster status on {host} shows a missing member",
    "unlisted": "raftcluster status on {host} does not list {asked}",
    "points-back": (
        "raftcluster status on {host} shows a leader and all voters up except {asked}, and only points back to it"
    ),
    "keep": "you choose to keep the data of {host}",
    "later-host": "the cluster still has a host other than {members} (called MEMBER here)",
    "no-later-host": "the cluster has no host other than {members}",
    "no-member": "no member with the cluster's data is left",
    "other-host": "a former member is still running with the cluster's data",
    "no-copy": "the cause lists messages that no member has, and every host that has them is lost for good",
    "rosters-differ": "the hosts have different lists of peers or different secrets",
    "joined": "{host} has finished joining",
    "repaired": "you have since fixed the cause",
    "lasts": "this persists",
}


class Condition(NamedTuple):
    """A precondition for a piece of advice. The operator must check or decide it, because this host cannot."""

    code: ConditionCode
    host: str = ""
    """The host that the condition is about, if any."""
    asked: str = ""
    """The host that gives the advice, if the text needs to name it.

    "This host" would be ambiguous, because other members show the text in their alarms too.
    """
    members: Sequence[str] = ()
    """The members known to `host`, if the condition refers to them.

    They are included because the status of a stopped node does not list them anywhere else.
    """
    summary: str = ""
    """If given, replaces the names of the `members` in the text."""
    wording: str = ""
    """If given, replaces the usual text for the `code`."""

    def __str__(self) -> str:
        members = self.summary or " or ".join(self.members)
        return self.wording or _CONDITIONS[self.code].format(host=self.host, asked=self.asked, members=members)

    def to_value(self) -> ConditionRow:
        """Return the condition as it appears in the status."""
        row = ConditionRow(code=self.code, host=self.host, text=str(self))
        if self.members:
            row["members"] = list(self.members)
        return row


class HostCommand(NamedTuple):
    """An action for the operator to take on one host, usually a shell command."""

    host: str
    action: StepAction
    text: str
    """A description of the action. If `line` is set, this is an optional remark on that command instead."""
    line: str = ""
    """The shell command that performs the action on `host`, or empty if none is known."""
    usual_line: str = ""
    """The shell command for a host with the systemd service and the default data directory."""


class Loss(NamedTuple):
    """Data that is permanently lost if the operator chooses an `Alternative`."""

    hosts: Sequence[str]
    """The only hosts that have the data that would be lost."""
    text: str


@dataclass(frozen=True, slots=True)
class Alternative:
    """One course of action: the commands to run if all `conditions` hold."""

    commands: Sequence[HostCommand]
    conditions: Sequence[Condition] = ()
    loss: Loss | None = None

    @property
    def needs_another_host(self) -> bool:
        """True if the commands need a host that the operator has to name."""
        return any(each.code == "later-host" for each in self.conditions)

    def to_value(self) -> AlternativeRow:
        """Return the alternative as it appears in the status."""
        return AlternativeRow(
            conditions=[each.to_value() for each in self.conditions],
            commands=[
                CommandRow(host=each.host, action=each.action, text=each.text, command=each.line)
                for each in self.commands
            ],
            loss=None if self.loss is None else LossRow(hosts=list(self.loss.hosts), text=self.loss.text),
        )


@dataclass(frozen=True, slots=True)
class Step:
    """Advice on what the operator should do next: the cause of a problem, and the possible courses of action."""

    code: str
    """The kind of cause, as a machine-readable code."""
    cause: str
    """One sentence that describes what is wrong."""
    host: str
    """The host that the first of the `alternatives` depends on."""
    alternatives: Sequence[Alternative]
    """The possible courses of action, most likely first."""
    if_gone: Step | None = None
    """The step to take instead if `host` or its data is permanently lost."""
    stand_in: Alternative | None = None
    """The alternative in which another host takes the place of `host`, if `host` is lost.

    With a stand-in, the steps in the `if_gone` chain that would repeat the same advice for each host are skipped.
    """
    premise: str = ""
    """For a step that is the `if_gone` of another: when it applies, if "the host is gone" would be misleading."""
    opening: Sequence[Alternative] = ()
    """Alternatives that take this host out of service, and are listed first.

    The one-line forms of the step omit them, because those are about bringing a host back.
    """

    def all_alternatives(self) -> list[Alternative]:
        """Return this step's alternatives, and those that apply if its hosts are permanently lost.

        Alternatives that lose no data come first.
        """
        alternatives = [*self.opening, *self.alternatives]
        hosts, last_resort = self._last_resort()
        later = [] if last_resort is None else last_resort.all_alternatives()
        premise = "" if last_resort is None else last_resort.premise
        if self.stand_in is not None:
            alternatives.append(self.stand_in)
            later = [each for each in later if not each.needs_another_host]
        gone = [Condition("gone", host, wording=premise) for host in hosts]
        alternatives += [replace(each, conditions=[*gone, *each.conditions]) for each in later]
        return sorted(alternatives, key=lambda each: each.loss is not None)

    def to_value(self) -> NextStep:
        """Return the step as it appears in the status."""
        cause = self.cause
        line = self._usual_line()
        # A program that shows only the cause and the command must not hide the loss.
        if line and (loss := self.alternatives[0].loss):
            cause += f", and proceeding loses {loss.text}"
        return NextStep(
            code=self.code,
            cause=cause,
            alternatives=[each.to_value() for each in self.all_alternatives()],
            host=self.host,
            command=line,
            if_gone=None if self.if_gone is None else self.if_gone.to_value(),
        )

    def to_remedy(self) -> str:
        """Format the most likely alternative as the remedy of an alarm or error."""
        likeliest = self.alternatives[0]
        remedy = describe_commands(likeliest.commands)
        hosts = [each.host for each in likeliest.commands]
        if [(each.code, [each.host]) for each in likeliest.conditions] == [("stopped", hosts)]:
            remedy += ", if it is stopped"  # The only command has just named that host.
        elif likeliest.conditions:
            remedy = f"if {' and '.join(map(str, likeliest.conditions))}, {remedy}"
        if likeliest.loss is not None:
            remedy += f", which loses {likeliest.loss.text}"
        has_others = len(self.alternatives) > 1 or self.if_gone is not None
        return f"{remedy}; {OTHER_CASES}" if has_others else remedy

    def _last_resort(self) -> tuple[list[str], Step | None]:
        """Follow the `if_gone` chain past the steps that only repeat this advice for another host.

        Return the hosts of this step and of the skipped ones, and the next step in the chain, or None if there is none.
        """
        hosts = [self.host]
        step = self.if_gone
        while self.stand_in is not None and step is not None and step.code == self.code and step.if_gone is not None:
            hosts.append(step.host)
            step = step.if_gone
        return hosts, step

    def _usual_line(self) -> str:
        """Return the likeliest alternative as one shell command for `host`."""
        line = ""
        for command in self.alternatives[0].commands:
            if not command.usual_line:
                continue
            if line:
                line += " | " if command.action == "enter-token" else " && "
            if command.host != self.host:
                line += f"ssh {command.host} "
            line += command.usual_line
        return line


def some_names(names: Sequence[str], conjunction: str = "and") -> str:
    """Format names as a list such as "mx1, mx2 and mx3". A long list shows the first few and a count of the rest."""
    if len(names) > NAMES_SHOWN:
        names = [*names[:NAMES_SHOWN], f"{len(names) - NAMES_SHOWN} more"]
    *first, last = names
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def describe_commands(commands: Sequence[HostCommand]) -> str:
    """Format commands as part of a sentence, such as "on mx1: stop the node, then raftcluster recover"."""
    parts = []
    host = None
    for command in commands:
        words = command.line or command.text
        parts.append(words if command.host == host else f"on {command.host}: {words}")
        host = command.host
    return ", then ".join(parts)


def simple_step(code: str, cause: str, *commands: HostCommand) -> Step:
    """Return a step with one alternative, which has no condition and loses nothing."""
    return Step(code, cause, commands[0].host, [Alternative(commands)])
