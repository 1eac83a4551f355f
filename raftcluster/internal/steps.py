"""Defines a step, which is the advice of `raftcluster status` as data. This module does no input or output.

A step has a cause and alternatives. Each alternative has conditions, commands with their hosts, and what it loses.
All of these have a code for programs beside the words for people, so that no program has to read the words.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from raftcluster.status import AlternativeRow, CommandRow, ConditionCode, ConditionRow, LossRow, NextStep, StepAction

_CONDITIONS: Final[dict[ConditionCode, str]] = {
    "stopped": "the node of {host} is stopped",
    "not-stopped": "the node of {host} runs, or does not start",
    "gone": "{host} or its data is lost for good",
    "retired": "{host} is not to join again",
    "complete": "raftcluster status on {host} misses no member",
    "incomplete": "raftcluster status on {host} misses a member",
    "unlisted": "raftcluster status on {host} does not list {asked}",
    "points-back": "raftcluster status on {host} has a leader, misses no voter but {asked}, and only points back to it",
    "keep": "you choose to keep the data of {host}",
    "later-host": "the cluster has a host other than {members} (called MEMBER here)",
    "no-later-host": "the cluster has no host other than {members}",
    "no-member": "no member with the cluster's data is left",
    "other-host": "a host that is no member any more still runs with the cluster's data",
    "no-copy": "the cause names messages on no member, and every host that has them is lost for good",
    "rosters-differ": "the hosts have different lists of peers or different secrets",
    "joined": "{host} has finished joining",
    "repaired": "you have repaired that since",
    "lasts": "this lasts",
}


class Condition(NamedTuple):
    """Something that the operator can find out or decide, but this host cannot."""

    code: ConditionCode
    host: str = ""
    """The condition is about this host, if about any."""
    asked: str = ""
    """This is the host that gives the advice, if the words need it. Other members show them in their alarms, too."""
    members: Sequence[str] = ()
    """These are the members that `host` knows, if the condition needs them. A stopped host shows them nowhere else."""

    def __str__(self) -> str:
        return _CONDITIONS[self.code].format(host=self.host, asked=self.asked, members=" or ".join(self.members))

    def to_value(self) -> ConditionRow:
        """Return the condition as the status has it."""
        row = ConditionRow(code=self.code, host=self.host, text=str(self))
        if self.members:
            row["members"] = list(self.members)
        return row


class HostCommand(NamedTuple):
    """One thing to do on one host."""

    host: str
    action: StepAction
    text: str
    """This says in words what to do. Beside a `line`, it is a remark, or empty."""
    line: str = ""
    """This is the shell line that does it on that host. It is empty if none is known."""
    usual_line: str = ""
    """This is the line on a host with the systemd service and the usual data directory."""


class Loss(NamedTuple):
    """Data that an alternative gives up for good."""

    hosts: Sequence[str]
    """What is lost lies only on these hosts."""
    text: str


@dataclass(frozen=True, slots=True)
class Alternative:
    """Commands that are right if all `conditions` hold."""

    commands: Sequence[HostCommand]
    conditions: Sequence[Condition] = ()
    loss: Loss | None = None

    def to_value(self) -> AlternativeRow:
        """Return the alternative as the status has it."""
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
    """What the operator should do next."""

    code: str
    """This names the kind of cause."""
    cause: str
    """This is one sentence that says what is wrong."""
    host: str
    """The first of the `alternatives` needs this host."""
    alternatives: Sequence[Alternative]
    """The likeliest one comes first."""
    if_gone: Step | None = None
    """This is the step to take instead if `host` or its data is lost for good."""
    shortcut: Alternative | None = None
    """This does the work of the likeliest alternative and of later steps, under further conditions."""

    def all_alternatives(self) -> list[Alternative]:
        """Return the alternatives of this step and of `if_gone`. Those that lose nothing come first."""
        alternatives = list(self.alternatives)
        if self.shortcut is not None:
            alternatives.insert(0, self.shortcut)
        if self.if_gone is not None:
            gone = Condition("gone", self.host)
            alternatives += [
                replace(each, conditions=[gone, *each.conditions]) for each in self.if_gone.all_alternatives()
            ]
        return sorted(alternatives, key=lambda each: each.loss is not None)

    def to_value(self) -> NextStep:
        """Return the step as the status has it."""
        cause = self.cause
        line = self._usual_line()
        # A program for release 0.4 shows only the cause and the command, and must not hide the loss.
        if line and (loss := self.alternatives[0].loss):
            cause += f", and going on loses {loss.text}"
        return NextStep(
            code=self.code,
            cause=cause,
            alternatives=[each.to_value() for each in self.all_alternatives()],
            host=self.host,
            command=line,
            if_gone=None if self.if_gone is None else self.if_gone.to_value(),
        )

    def to_remedy(self) -> str:
        """Return the likeliest alternative, and that of `if_gone`, as the remedy of an alarm or an error."""
        likeliest = self.alternatives[0]
        remedy = describe_commands(likeliest.commands)
        if likeliest.conditions:
            remedy = f"if {' and '.join(map(str, likeliest.conditions))}, {remedy}"
        if likeliest.loss is not None:
            remedy += f", which loses {likeliest.loss.text}"
        if self.if_gone is not None:
            remedy += f"; if {self.host} is gone for good, {self.if_gone.to_remedy()}"
        return remedy

    def _usual_line(self) -> str:
        """Return the likeliest alternative as one shell line for `host`, as programs have had it since release 0.4."""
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


def describe_commands(commands: Sequence[HostCommand]) -> str:
    """Return commands as a part of a sentence, such as "on mx1: stop the node, then raftcluster recover"."""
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
