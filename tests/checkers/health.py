"""No node answers without the cluster for `SECONDS` while it says OK. This holds in chaos and in the simulation."""

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

SECONDS: Final = 15.0
GAP_SECONDS: Final = 5.0
"""Two answers that are further apart say nothing about the time between them."""


class HealthSample(NamedTuple):
    """One observation of a process: an answer with or without the cluster, or its reported health."""

    at: float
    process: str
    kind: Literal["decided", "degraded", "ok", "not ok"]


def violations(signs: Iterable[HealthSample]) -> list[str]:
    """Return a text for each process that has broken the rule."""
    saying_ok: set[str] = set()
    series: dict[str, list[float]] = {}
    found: dict[str, str] = {}
    for at, process, kind in sorted(signs):
        times = series.setdefault(process, [])
        if kind == "ok":
            saying_ok.add(process)
        elif kind == "not ok":
            saying_ok.discard(process)
            times.clear()
        elif kind == "decided":
            times.clear()
        elif process in saying_ok:
            if times and at - times[-1] > GAP_SECONDS:
                times.clear()
            times.append(at)
            if at - times[0] >= SECONDS:
                found[process] = f"{process} said OK, and answered without the cluster from {times[0]:.1f} to {at:.1f}"
    return list(found.values())
