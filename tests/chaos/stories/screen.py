"""Checks that the screen of `raftcluster status` shows what its JSON has, because people read only the screen."""

import re

from raftcluster.status import NextStep
from tests.chaos.stories.hosts import Host
from tests.chaos.stories.rules import Rule, Violation

TRIES = 3
"""The step may change between two commands, even back and forth. So a difference counts only if it stays."""


def check_screen(host: Host) -> None:
    for _ in range(TRIES):
        step = host.next_step()
        done = host.run(["status"], "")
        if step is None or step != host.next_step() or not (missing := missing_on_screen(step, done.output)):
            return
    raise Violation(Rule.SCREEN, f"the screen of {host.name} lacks {missing!r}:\n{done.output}\n{done.errors}")


def missing_on_screen(step: NextStep, screen: str) -> str:
    """Return the first part of the step that the screen does not show in its place, or "" if it shows all."""
    screen = re.sub(r"`raftcluster -C \S+ ", "`raftcluster ", screen)  # The screen repeats the user's option.
    head, *blocks = re.split(r"^\d+\. ", screen.partition("\n\n")[0], flags=re.MULTILINE)
    if step["cause"] not in head:
        return step["cause"]
    if len(blocks) != len(step["alternatives"]):
        return f"{len(step['alternatives'])} numbered alternatives"
    for block, alternative in zip(blocks, step["alternatives"], strict=True):
        conditions = alternative["conditions"]
        lost = [each for each in conditions if each["code"] == "gone" and each["text"].endswith("lost for good")]
        parts = [each["host"] for each in lost]
        if parts:
            parts.append("lost for good")
        parts += [each["text"] for each in conditions if each not in lost]
        for command in alternative["commands"]:
            parts += [command["host"], command["command"], command["text"]]
        if alternative["loss"]:
            parts.append(alternative["loss"]["text"])
        rest = block
        for part in filter(None, parts):
            _, found, rest = rest.partition(part)
            if not found:
                return part
    return ""
