"""The progress lines and the summary of a run."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks.support.latency import quantile

PERCENTILES: Final = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99.9": 0.999, "max": 1.0}


@dataclass(frozen=True)
class Outcomes:
    """Counts of checks since the load began, as `go/client/live.go` prints them."""

    wrote: int = 0
    undecided: int = 0
    failed: int = 0
    failure: str = ""
    """The error of the latest check that failed."""

    @classmethod
    def total(cls, parts: Sequence[Outcomes]) -> Outcomes:
        return cls(
            sum(each.wrote for each in parts), sum(each.undecided for each in parts), sum(each.failed for each in parts)
        )


@dataclass(frozen=True)
class Result:
    """What the load client has seen."""

    outcomes: Sequence[Outcomes]
    """One item for each endpoint."""
    seconds: float
    """The measured time."""
    microseconds: Mapping[float, int]
    """The number of writes in the measured time, by their latency."""


def progress(label: str, endpoints: Sequence[str], before: Sequence[Outcomes], after: Sequence[Outcomes]) -> str:
    """Describe the checks between two reports of the load client."""
    old, new = Outcomes.total(before), Outcomes.total(after)
    line = f"{label:>10}  {new.wrote - old.wrote:7,} wrote  {new.undecided - old.undecided:5,} undecided"
    line += f"  {new.failed - old.failed:5,} failed"
    for endpoint, earlier, later in zip(endpoints, before, after, strict=True):
        if later.failed > earlier.failed:
            line += f"  ({endpoint}: {later.failure})"
        elif later == earlier:
            line += f"  ({endpoint}: no answers)"
    return line


def summary(endpoints: Sequence[str], result: Result) -> Iterator[str]:
    """Yield the lines of the summary."""
    if writes := sum(result.microseconds.values()):
        latencies = (f"{name} {quantile(result.microseconds, share):g} ms" for name, share in PERCENTILES.items())
        rate = writes / result.seconds
        yield f"Rate:     {rate:,.0f} writes a second, over {result.seconds:.1f} s, without DNS lookups"
        yield "          Real mail also needs SPF lookups, which can halve this rate while the caches are cold."
        yield f"Latency:  {', '.join(latencies)}"
    else:
        yield "No check wrote a record in the measured time."
    total = Outcomes.total(result.outcomes)
    heading = "Checks, with the warm-up"
    width = max(map(len, [heading, *endpoints]))
    yield ""
    yield f"{heading:{width}} {'wrote':>11} {'undecided':>11} {'failed':>11}"
    for name, each in zip([*endpoints, "total"], [*result.outcomes, total], strict=True):
        yield f"{name:{width}} {each.wrote:11,} {each.undecided:11,} {each.failed:11,}  {each.failure}".rstrip()
    if total.undecided or total.failed:
        yield "\nThe rate and the latencies cover only the checks that wrote."
    if total.undecided:
        yield "Undecided checks got the answer of `on_unavailable`: the cluster had no quorum, or was too slow."
        yield "See `raftcluster status`. If the greylist's delay is below 5 s, they may also be ordinary passes."
    if total.failed:
        yield "Failed checks got no answer. Check that the server is running, and allows this many connections."
