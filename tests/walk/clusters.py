"""The model of the steps: which clusters the hosts form after one step, and after several that began at once."""

from collections.abc import Iterable, Mapping
from itertools import permutations
from typing import Literal, NamedTuple

type Clusters = frozenset[frozenset[str]]
Outcome = Literal["done", "refused", "unknown"]


class Step(NamedTuple):
    """A step that an administrator takes on `host`. `other` is the inviting member, or the one that is removed."""

    kind: Literal["join", "import", "remove", "leave", "dismantle"]
    host: str
    other: str = ""

    def __str__(self) -> str:
        return f"{self.host}: {self.kind} {self.other}".strip()


def standalone(hosts: Iterable[str]) -> Clusters:
    return frozenset(frozenset([each]) for each in hosts)


def cluster_of(clusters: Clusters, host: str) -> frozenset[str]:
    return next(each for each in clusters if host in each)


def possible_steps(clusters: Clusters) -> list[Step]:
    """Return the steps that would change the clusters, in a fixed order."""
    hosts = sorted(host for each in clusters for host in each)
    steps = []
    for host in hosts:
        if others := sorted(cluster_of(clusters, host) - {host}):
            steps += [Step("leave", host), Step("dismantle", host), *(Step("remove", host, each) for each in others)]
        else:
            steps += [Step(kind, host, each) for kind in ("join", "import") for each in hosts if each != host]
    return steps


def after(clusters: Clusters, step: Step) -> Clusters | None:
    """Return the clusters after a step, or None if it must be refused. A step that finds its work done succeeds."""
    own = cluster_of(clusters, step.host)
    if step.kind in ("join", "import"):
        theirs = cluster_of(clusters, step.other)
        return (clusters - {own, theirs}) | {own | theirs} if len(own) == 1 else None
    leaving = {"remove": own & {step.other}, "leave": {step.host}, "dismantle": own}[step.kind]
    return ((clusters - {own}) | {own - leaving} | standalone(leaving)) - {frozenset()}


def after_any_order(clusters: Clusters, outcomes: Mapping[Step, Outcome]) -> set[Clusters]:
    """Return all that the steps can lead to if they are taken one after the other, and have these outcomes."""
    results = set()
    for order in permutations(outcomes):
        reached = {clusters}
        for step in order:
            changed = {result for each in reached if (result := after(each, step)) is not None}
            reached = {"done": changed, "refused": reached, "unknown": changed | reached}[outcomes[step]]
        results |= reached
    return results


def describe(clusters: Clusters) -> str:
    return " | ".join(sorted(" ".join(sorted(each)) for each in clusters))
