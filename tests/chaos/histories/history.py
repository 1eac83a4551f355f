"""A history as data: its text, and how a seed chooses one. This module does no input or output."""

import random
from dataclasses import dataclass
from typing import NamedTuple

from tests.chaos.stories.story import ARBITER, HOSTS, OBSERVER, Story

STEPS = 3
"""Number of steps before the teardown."""
FIREWALL_PERIOD = 6
"""Every sixth seed uses nftables."""
NAMES = tuple(each for each in HOSTS if each != ARBITER)
TRAITS = ("observer", "firewall", "trial")
"""With "trial", the hosts have had an earlier cluster of the same name."""
COMMANDS = {
    "remove": 4,
    "leave": 4,
    "replace": 4,
    "join": 3,
    "role": 3,
    "rename": 1,
    "reuse": 2,
    "rejoin": 1,
    "invite": 1,
    "revoke": 1,
    "move": 1,
    "prefer": 1,
    "transfer": 1,
    "rotate": 1,
    "destroy": 0,
}
"""Weight of each command, which is a method of `Goals`. Every history ends with `destroy`."""
REMOVALS = ("remove", "leave")
"""The commands that are `members remove`."""
MANNERS = {"once": 1, "twice": 2, "mistyped": 3, "together": 2, "ctrl-c": 2, "killed": 2}
"""Weight of each way to run a command while all hosts work."""
MISHAPS = {"against": 2, "down": 2, "crash": 2, "lost-during": 1, "lost-after": 2, "silent": 0}
"""Weight of each manner that involves a further host. DESIGN.md describes them."""


class Step(NamedTuple):
    command: str
    host: str
    """The host that the command is about. `destroy` is typed on it."""
    manner: str = "once"
    other: str = ""
    """The host to which the mishap happens."""

    def __str__(self) -> str:
        return " ".join(self).strip()


@dataclass(frozen=True)
class History(Story):
    """A shape and its steps. Its text is like `4 firewall: remove mx4 lost-after mx3, destroy mx1 twice`."""

    events: tuple[Step, ...] = ()

    option = "--history"


def parse(text: str) -> History:
    """Return the history with this text, or raise `ValueError`."""
    shape, _, rest = text.partition(":")
    voters, *traits = shape.split()
    steps = [each.split() for each in rest.split(",") if each.strip()]
    if voters not in ("1", "2", "3", "4") or not set(traits) <= set(TRAITS) or not all(map(_is_step, steps)):
        raise ValueError(f"not a history: {text}")
    return History(int(voters), tuple(traits), tuple(Step(*each) for each in steps))


def _is_step(words: list[str]) -> bool:
    match words:
        case [command, host, manner]:
            return command in COMMANDS and host in NAMES and manner in MANNERS
        case [command, host, manner, other]:
            return command in COMMANDS and host in NAMES and manner in MISHAPS and other in NAMES
    return False


def generate(seed: int) -> History:
    """Return the history of a seed."""
    dice = random.Random(seed)
    has_trait = {"observer": dice.random() < 0.2, "firewall": seed % FIREWALL_PERIOD == 0, "trial": dice.random() < 0.3}
    shape = History(dice.choice((2, 3, 3, 4, 4)), tuple(each for each in TRAITS if has_trait[each]))
    members = set(shape.founders)
    steps: list[Step] = []
    while len(steps) < STEPS:
        command = _draw(dice, COMMANDS)
        if command in ("join", "invite", "revoke"):
            hosts = set(NAMES) - members
        else:
            hosts = members if len(members - {OBSERVER}) > 1 else set()
        if hosts:
            steps.append(_step(dice, command, dice.choice(sorted(hosts)), members))
            members = _members_after(steps[-1], members)
    steps.append(_step(dice, "destroy", dice.choice(sorted(members)), members))
    return History(shape.voters, shape.traits, tuple(steps))


def _draw(dice: random.Random, weights: dict[str, int]) -> str:
    return dice.choices(list(weights), list(weights.values()))[0]


def _step(dice: random.Random, command: str, host: str, members: set[str]) -> Step:
    weights = MANNERS | MISHAPS
    if command in ("remove", "leave", "replace", "role"):
        weights["lost-after"] *= 3  # A loss matters most when the voters have just changed.
    if command in REMOVALS:
        # When four voters become three, all three must endorse that. When three become two, both must commit it.
        weights["silent"] = 20 if len(members - {OBSERVER}) in (3, 4) else 2
    if command == "leave":
        weights["lost-during"] *= 8  # The member that reports the outcome may be gone before it is decided.
    while True:
        manner = _draw(dice, weights)
        step = Step(command, host, manner, dice.choice(sorted(members)) if manner in MISHAPS else "")
        if is_playable(step, members):
            return step


def is_playable(step: Step, members: set[str]) -> bool:
    """Return True if the step's manner fits its command, and leaves a member on which to type."""
    if step.manner in MANNERS:
        return True
    if step.other not in members or not members - {step.host, step.other}:
        return False
    if step.manner == "silent":
        return step.command in REMOVALS and step.other not in (step.host, OBSERVER)
    if step.manner in ("down", "crash"):
        return step.other != step.host or step.command not in ("rejoin", "destroy")
    # The operator knows hosts only by their own names, so it cannot follow advice about a renamed member.
    if step.other == step.host or step.command in ("rename", "reuse"):
        return False
    if step.manner == "against":
        return step.command not in ("rejoin", "destroy")
    return (step.command, step.manner) != ("destroy", "lost-after")


def _members_after(step: Step, members: set[str]) -> set[str]:
    """Return the probable members after a step."""
    if step.manner in ("against", "lost-during", "lost-after", "silent"):
        members = members - {step.other}
    if step.manner == "lost-during":
        return members
    if step.command in REMOVALS:
        return members - {step.host}
    return members | {step.host} if step.command == "join" else members
