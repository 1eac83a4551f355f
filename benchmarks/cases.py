"""The rows of the table, and the ratios between them with their targets."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.objects.peers import TUNINGS, OurObjects, PySyncObj
from benchmarks.peers import etcd, valkey
from benchmarks.peers.hashicorp import Hashicorp
from benchmarks.peers.ours import Embedded, Served
from benchmarks.peers.postgres import Postgres
from benchmarks.peers.postgrey import Postgrey
from benchmarks.peers.redis import Redis
from benchmarks.rounds import Case, Layout

BARE: Final = "no DNS, no mail log"


def groups(baseline: Path | None, release: str) -> dict[str, list[Case]]:
    """Return the groups of cases in the order of a round, in which the two sides of a target are neighbours.

    `baseline` is the Python interpreter of the checkout of `release`.
    """

    def case(name: str, label: str, in_flight: int, *layouts: Layout) -> Case:
        return Case(name, label, in_flight, layouts)

    def pair(level: int) -> list[Case]:
        return [
            case(f"base-{level}", f"{release}: `submit`, {BARE}", level, partial(Embedded, python=baseline)),
            case(f"submit-{level}", f"`submit`, {BARE}", level, Embedded),
        ]

    def objects(work: str, label: str) -> Case:
        return case(work, label, 256, partial(OurObjects, work=work))

    def pysyncobj(work: str, label: str) -> Case:
        tuned = (partial(PySyncObj, work=work, settings=tuning) for tuning in TUNINGS)
        return case(f"pysyncobj-{work}", f"PySyncObj {label}, not durable", 256, *tuned)

    def twins(name: str, label: str, layout: partial[Served]) -> list[Case]:
        return [
            case(name, label, 64, layout),
            case(f"base-{name}", f"{release}: {label}", 64, partial(layout, python=baseline)),
        ]

    many = partial(Embedded, call="check_many")
    return {
        "targets": [
            case("postgrey", "postgrey, one host, not durable", 64, Postgrey),
            case("serve", "**`serve`, as installed**", 64, Served),
            case("base-serve", f"{release}: `serve`, as installed", 64, partial(Served, python=baseline)),
            case("serve-plain", "`serve` without the extension", 64, partial(Served, extension=False)),
            *twins("serve-random", "`serve`, 1,000 random arrivals a second", partial(Served, rate=1000)),
            *twins("serve-delay", "`serve`, 1 ms between the nodes", partial(Served, delay_ms=1)),
            *pair(1),
            *pair(256),
            case("submit-plain", f"`submit` without the extension, {BARE}", 256, partial(Embedded, extension=False)),
            *pair(1024),
            case("many", f"`check_many`, {BARE}", 4096, many),
            case("hashicorp", "hashicorp/raft, embedded", 4096, Hashicorp),
            case("many-defaults", "**`check_many`, as installed**", 4096, partial(many, defaults=True)),
        ],
        "stores": [
            case("valkey", "Valkey, pipelines and WAITAOF", 256, *valkey.LAYOUTS),
            case("redis", "Redis, Lua script and WAIT 1", 256, Redis),
            case("postgres", "PostgreSQL, upsert, synchronous standby", 64, Postgres),
            case("etcd", "etcd, read then compare-and-put", 256, *etcd.LAYOUTS),
        ],
        "objects": [
            objects("counter-by-hand", "a counter by hand"),
            objects("counter", "`Counter.add`"),
            pysyncobj("counter", "`ReplCounter.add`"),
            objects("dict", "`Dict.set`"),
            pysyncobj("dict", "`ReplDict.set`"),
            objects("limit", "`Limits.take`"),
            objects("limit-by-hand", "limits by hand"),
        ],
    }


@dataclass(frozen=True)
class Ratio:
    """A figure of one case divided by that of another case, round by round.

    The target is a lower bound for a rate, and an upper bound for a latency.
    """

    case: str
    against: str
    target: float | None = None
    aim: float | None = None
    figure: str = "rate"

    def is_within(self, ratio: float, bound: float) -> bool:
        return ratio >= bound if self.figure == "rate" else ratio <= bound


RATIOS: Final = (
    Ratio("serve", "postgrey", 3, 8),
    Ratio("serve", "postgrey", 1, 0.3, figure="p99_ms"),
    Ratio("serve", "base-serve"),
    Ratio("serve-random", "base-serve-random", 1, figure="p50_ms"),
    Ratio("serve-random", "base-serve-random", 1, figure="p99_ms"),
    Ratio("serve-delay", "base-serve-delay", 1),
    Ratio("serve-plain", "postgrey"),
    Ratio("serve-plain", "serve"),
    Ratio("submit-1", "base-1", 0.7, 1),
    Ratio("submit-256", "base-256", 1, 1.5),
    Ratio("submit-plain", "submit-256"),
    Ratio("submit-1024", "base-1024", 1.4, 2.5),
    Ratio("many", "hashicorp", 0.7, 1),
    Ratio("many-defaults", "hashicorp"),
    *(Ratio(store, "submit-256") for store in ("valkey", "redis", "postgres", "etcd")),
    *(Ratio(work, f"pysyncobj-{work}", 5) for work in ("counter", "dict")),
    *(Ratio(work, f"{work}-by-hand", 0.9) for work in ("counter", "limit")),
)
