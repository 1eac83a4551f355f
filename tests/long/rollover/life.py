"""The measured scenario: under load, a member joins and is removed, and certificates are rotated.

There is a quiet time before and after each step.

The measured node also answers the questions about the cluster's state, which are asked ten times a second until a step
is over. Anything else that runs on this machine looks like latency. The joining host's program is therefore started
before the join and waits, since on a host of its own its start would disturb no other node. With `cold`, one more
member joins whose program starts during the join, so that the two effects can be told apart.
"""

import statistics
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from tests.long.rollover.load import Load, percentile
from tests.support.helpers import eventually
from tests.support.served import SECONDS, Served, ServedCluster, retried

LOOK_SECONDS = 0.1
DELAY_SECONDS = 86_400
"""The same triplets must wait during the whole run, because a pass counts as an answer without the cluster."""


@dataclass(slots=True)
class Stretch:
    """The combined figures of all phases of one kind."""

    name: str
    times: int
    seconds: float
    """The median."""
    checks: int
    per_second: float
    p50_ms: float
    p99_ms: float
    slowest_ms: float
    cpu_ms: float
    """Of processor time that a member took, in all."""
    rollover_s: list[float] = field(default_factory=list)
    """Of each generation that came into force in it: from its first entry to its last."""


@dataclass(slots=True)
class Life:
    """The results of a run."""

    nodes: int
    stretches: list[Stretch]
    errors: list[str]
    degraded: list[str]
    wrong: dict[str, int]
    generation: int


def live(
    folder: Path,
    *,
    size: int = 3,
    per_second: float = 600.0,
    quiet_s: float = 10.0,
    rounds: int = 1,
    cold: bool = False,
    kind: type[Served] = Served,
) -> Life:
    """Let a node join a cluster of `size` under load, remove it again, and then replace all certificates.

    Before and after each of these are `quiet_s` seconds in which nothing else happens: the baseline.
    """
    with ServedCluster(folder, size + rounds * (1 + cold), kind) as cluster:
        for _ in range(size - 1):
            cluster.grow()
        members = list(cluster.nodes)
        spans: list[_Span] = []

        def do(name: str, act: Callable[[], None]) -> None:
            spans.append(_lived(name, members, act))
            spans.append(_lived("quiet", members, lambda: _pass(quiet_s)))

        eventually(cluster.settled, SECONDS, "quiet")
        retried(lambda: members[0].client.greylist.configure({"delay": DELAY_SECONDS}), "a long delay")
        with Load(members, per_second, folder) as load:
            do("quiet", lambda: _pass(quiet_s))
            for _ in range(rounds):
                for name in ["join", *["join, its program starts here"] * cold]:
                    if name == "join":
                        cluster.next_node().prepare()
                    do(name, lambda: _join(cluster))
                    do("remove", lambda: _remove(cluster, members))
                do("rotate", lambda: _rotate(members[0]))
            load.end()
        wrong = retried(lambda: load.wrong(members), "the counts")
        number = _shown(members[0]).generation
        names = list(dict.fromkeys(span.name for span in spans))
        stretches = [_measured(load, [span for span in spans if span.name == name]) for name in names]
        return Life(size, stretches, load.errors, load.degraded(), wrong, number)


@dataclass(frozen=True, slots=True)
class _Span:
    """A finished part of the life, with its monotonic start and end, its rollovers' seconds and a member's CPU time."""

    name: str
    begun: float
    ended: float
    rollover_s: list[float]
    cpu_s: float


def _lived(name: str, members: Sequence[Served], act: Callable[[], None]) -> _Span:
    before = _shown(members[0]).generation
    begun, cpu_s = time.monotonic(), _cpu_seconds(members)
    act()
    ended, cpu_s = time.monotonic(), _cpu_seconds(members) - cpu_s
    rows = _shown(members[0]).generations
    took = [each.took_s for each in rows if each.generation > before and each.took_s]
    return _Span(name, begun, ended, took, cpu_s / len(members))


def _cpu_seconds(members: Sequence[Served]) -> float:
    """Return the CPU time of these processes, without their children."""
    times = [psutil.Process(each.pid).cpu_times() for each in members]
    return sum(each.user + each.system for each in times)


def _measured(load: Load, spans: Sequence[_Span]) -> Stretch:
    answers = [answer for span in spans for answer in load.between(span.begun, span.ended)]
    seconds = [span.ended - span.begun for span in spans]
    return Stretch(
        spans[0].name,
        len(spans),
        round(statistics.median(seconds), 2),
        len(answers),
        round(len(answers) / sum(seconds), 1),
        round(percentile(answers, 0.50) * 1000, 1),
        round(percentile(answers, 0.99) * 1000, 1),
        round(percentile(answers, 1.0) * 1000, 1),
        round(sum(span.cpu_s for span in spans) * 1000),
        [took for span in spans for took in span.rollover_s],
    )


def _pass(seconds: float) -> None:
    threading.Event().wait(seconds)


def _join(cluster: ServedCluster) -> None:
    node = cluster.admit()
    _until(lambda: len(cluster.voters()) == len(cluster.nodes), f"{node.name} votes")
    _quiet(cluster.nodes[0])


def _remove(cluster: ServedCluster, members: list[Served]) -> None:
    gone = cluster.nodes[-1]
    retried(lambda: members[0].client.members.remove(gone.name), "the removal")
    _until(lambda: len(cluster.voters()) == len(members), f"{gone.name} votes no more")
    _quiet(members[0])
    cluster.forget(gone)


def _rotate(node: Served) -> None:
    number = retried(node.client.certs.rotate, "a rotation")
    node.client.certs.wait(number)
    _quiet(node)


def _quiet(node: Served) -> None:
    """Wait until no certificate rotation is running or due. That of a removal begins only after the removal."""

    def is_quiet() -> bool:
        shown = _shown(node)
        return shown.pending is None and not shown.due

    _until(is_quiet, "certificates are in force")


def _until(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + SECONDS
    while not condition():
        assert time.monotonic() < end, f"{what}: not within {SECONDS} s"
        _pass(LOOK_SECONDS)


def _shown(node: Served) -> Any:
    return node.client.certs.show()
