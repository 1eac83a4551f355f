"""Three node processes with the callers inside, driven by the JSON lines of `benchmarks.throughput.caller`."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks.support.load import SLACK_SECONDS, Meter, Sample, Window
from benchmarks.support.mail import sender_word
from benchmarks.throughput.caller import shares
from tests.support.children import Child
from tests.support.helpers import eventually

NODES: Final = 3
NAMES: Final = [f"node{number}" for number in range(NODES)]
START_SECONDS: Final = 60.0


class Servers:
    """The processes of a `Peer`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.children: list[Child] = []
        self.name_server: Child | None = None
        self.relay: Child | None = None

    def spawn(self, name: str, command: Sequence[object], **options: Any) -> Child:
        self.children.append(Child(name, [*map(str, command)], self.directory / f"{name}.log", **options))
        return self.children[-1]

    def stop(self) -> None:
        for child in filter(None, [*self.children, self.name_server, self.relay]):
            child.kill()  # A clean close would spend seconds on tables that are thrown away.


class Nodes(Servers):
    """Callers at all nodes, in equal shares."""

    def ask(self, child: Child, *request: object) -> Any:
        child.alive()
        child.tell(json.dumps(request))
        return json.loads(child.line(SLACK_SECONDS))

    def wait_for_voters(self) -> None:
        def is_complete() -> bool:
            states = [self.ask(child, "status") for child in self.children]
            return all(len(state["voters"]) == len(states) and state["leader"] for state in states)

        eventually(is_complete, START_SECONDS, "all nodes vote and know the leader")

    def measure(self, window: Window) -> Sample:
        """A single caller is at each node for a third of the time, because their distances from the leader differ."""
        turns = [self.children] if window.in_flight >= NODES else [[child] for child in self.children]
        meter = Meter(window, self.children, self.name_server)
        for callers in turns:
            for child, share in zip(callers, shares(window.in_flight, len(callers)), strict=True):
                times = window.seconds / len(turns), window.warm_up / len(turns)
                child.tell(json.dumps(["run", share, *times, sender_word(child.name), str(window.mail)]))
            meter.follow(callers)
        return meter.sample
