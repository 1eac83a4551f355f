"""Checks samples of the nodes' status: each term has at most one leader, and terms never decrease.

The term of a running process never goes back, but it may after a restart. A term is durable before the node asks for
votes or gives one, but need not be when the node has only heard of it. So after a restart a node is held only to the
terms that it led.
"""

from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple


class Sample(NamedTuple):
    """One node's status at one time. `leader` is the leader that it knows for `term`, or None."""

    at: float
    node: str
    process: str
    term: int
    leader: str | None
    leads: bool


def violations(samples: Iterable[Sample]) -> list[str]:
    found: list[str] = []
    leaders: dict[int, str] = {}
    terms: dict[str, int] = {}
    for sample in sorted(samples, key=lambda sample: sample.at):
        claimed = sample.node if sample.leads else sample.leader
        if claimed is not None and leaders.setdefault(sample.term, claimed) != claimed:
            found.append(f"term {sample.term} has two leaders, {leaders[sample.term]} and {claimed} ({sample.at:.3f})")
        before = max(terms.get(sample.process, 0), terms.get(sample.node, 0))
        if sample.term < before:
            found.append(f"{sample.node} goes back from term {before} to {sample.term} ({sample.at:.3f})")
        terms[sample.process] = sample.term
        if sample.leads:
            terms[sample.node] = max(terms.get(sample.node, 0), sample.term)
    return found


def changes(samples: Iterable[Sample]) -> int:
    """Return the number of leader changes."""
    ordered = [sample.node for sample in sorted(samples, key=lambda sample: sample.term) if sample.leads]
    return sum(before != after for before, after in pairwise(ordered))
