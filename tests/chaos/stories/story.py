"""A story as data: its text, how a seed chooses one, and the simpler ones. This module does no input or output."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

MOST_EVENTS = 6
OBSERVER = "web"
ARBITER = "arb"
HOSTS = ("mx1", "mx2", "mx3", "mx4", ARBITER, OBSERVER)

TRAITS = {"observer": 0.25, "arbiter": 0.15, "roster": 0.35, "firewall": 0.5, "hasty": 0.4, "distant": 0.3}
"""Maps each trait of a shape to its likelihood.

In a hasty story, the next event comes before any alarm has begun. In a distant one, added hosts have slow lines.
"""
WEIGHTS = {
    "stop": 6,
    "kill": 3,
    "start": 6,
    "abandon": 3,
    "wipe": 1,
    "reinstall": 1,
    "snapshot": 1,
    "rollback": 2,
    "clock_ahead": 2,
    "clock_behind": 1,
    "slow": 2,
    "cut": 2,
    "renew": 2,
    "add": 2,
    "remove": 3,
    "backup": 1,
    "restore": 1,
    "corrupt": 2,
    "read_only": 1,
    "unmount": 1,
    "hang": 2,
    "block": 2,
    "block_alone": 2,
    "lose_names": 2,
    "move": 2,
}
"""Maps each kind of event, which is a method of `Events`, to how often a seed chooses it."""
SEQUELS = {
    "stop": ("abandon", "rollback", "clock_ahead", "stop"),
    "kill": ("abandon", "renew", "remove"),
    "cut": ("abandon", "renew", "remove"),
    "abandon": ("start",),
    "add": ("remove",),
    "move": ("move", "kill"),
}
"""Half of the time, an event of these kinds is followed by one that makes it matter."""


class Event(NamedTuple):
    kind: str
    host: str

    def __str__(self) -> str:
        return f"{self.kind} {self.host}"


@dataclass(frozen=True)
class Story:
    """A shape and its events. Its text is like `2 firewall: stop mx1, kill mx2`."""

    voters: int
    """This many mail hosts vote. An arbiter is a further voter."""
    traits: tuple[str, ...]
    events: tuple[Event, ...] = ()

    option = "--story"
    """The option of `./run chaos` that takes the text."""

    def __str__(self) -> str:
        return f"{' '.join([str(self.voters), *self.traits])}: {', '.join(map(str, self.events))}"

    @property
    def founders(self) -> list[str]:
        """These hosts are members before the first event."""
        others = {"arbiter": ARBITER, "observer": OBSERVER}
        return [*HOSTS[: self.voters], *(host for trait, host in others.items() if trait in self.traits)]

    def simpler(self) -> Iterator[Story]:
        """Yield the stories with one event, one trait or one voter less."""
        for place in range(len(self.events)):
            yield replace(self, events=self.events[:place] + self.events[place + 1 :])
        for trait in self.traits:
            yield replace(self, traits=tuple(each for each in self.traits if each != trait))
        if self.voters > 1:
            yield replace(self, voters=self.voters - 1)


def parse(text: str) -> Story:
    """Return the story with this text, or raise `ValueError`."""
    shape, _, rest = text.partition(":")
    voters, *traits = shape.split()
    events = tuple(Event(kind, host) for kind, host in (each.split() for each in rest.split(",") if each.strip()))
    unknown = [each for each in traits if each not in TRAITS]
    unknown += [str(each) for each in events if each.kind not in WEIGHTS or each.host not in HOSTS]
    if unknown or voters not in ("1", "2", "3"):
        raise ValueError(f"not a story: {text}")
    return Story(int(voters), tuple(traits), events)


def generate(seed: int) -> Story:
    """Return the story of a seed. Two voters are the likeliest shape, because they have the most special cases."""
    dice = random.Random(seed)
    story = Story(dice.choice((1, 2, 2, 2, 3)), tuple(each for each in TRAITS if dice.random() < TRAITS[each]))
    length = dice.randint(2, MOST_EVENTS)
    while len(story.events) < length:
        [kind] = dice.choices(list(WEIGHTS), list(WEIGHTS.values()))
        if story.events and dice.random() < 0.5:
            kind = dice.choice(SEQUELS.get(story.events[-1].kind, (kind,)))
        if hosts := _targets(story, kind):
            story = replace(story, events=(*story.events, Event(kind, dice.choice(hosts))))
    return story


def _targets(story: Story, kind: str) -> list[str]:
    """Return the hosts on which an event of this kind probably has an effect after the story so far."""
    members = set(story.founders)
    down: set[str] = set()
    cut: set[str] = set()
    for event in story.events:
        match event.kind:
            case "stop" | "kill" | "corrupt" | "read_only" | "unmount":
                down.add(event.host)
            case "cut":
                cut.add(event.host)
            case "abandon":
                members.discard(event.host)
                down = (down - members) | {event.host}
            case "remove":
                members.discard(event.host)
            case "wipe" | "reinstall" if "roster" not in story.traits:
                members.discard(event.host)
            case "start" | "add" | "rollback" | "clock_ahead" | "clock_behind":
                members.add(event.host)
                down.discard(event.host)
    match kind:
        case "start":
            return sorted(down | cut)
        case "add":
            return [each for each in HOSTS if each not in members][:1]
        case "stop" | "kill" | "renew" | "backup" | "hang" | "block" | "block_alone" | "lose_names":
            return sorted(members - down)
        case "abandon" | "remove" | "wipe" | "reinstall" | "cut":
            return sorted(members) if len(members) > 1 else []
        case _:
            return sorted(members)
