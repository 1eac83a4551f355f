"""The cases that are measured, and the ratios between them.

A case whose name begins with `base-` runs the code of another checkout, the baseline. Such cases are not published.
"""

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.support.aged import Age
from benchmarks.throughput.objects.peers import TUNINGS, OurObjects, PySyncObj
from benchmarks.throughput.peers import etcd, valkey
from benchmarks.throughput.peers.hashicorp import Hashicorp
from benchmarks.throughput.peers.ours import (
    AgedEmbedded,
    AgedServed,
    Embedded,
    Failover,
    MovedEmbedded,
    MovedServed,
    Served,
    ServedWithoutSpf,
    WarmServed,
)
from benchmarks.throughput.peers.postgres import Postgres
from benchmarks.throughput.peers.postgrey import Postgrey, UsedPostgrey
from benchmarks.throughput.peers.redis import Redis
from benchmarks.throughput.peers.workers import RedisPy, Workers
from benchmarks.throughput.rounds import Case, Layout

BASE: Final = "base-"
SECONDS: Final = 4
"""A case is measured for this long in each round."""
SUSTAINED_WARM_UP: Final = 45
"""The seconds of load that fill the DNS caches and the tables before a sustained case is measured."""
SUSTAINED_SECONDS: Final = 20
"""The measured time of the sustained cases. It is longer than that of the others, to include several checkpoints."""
THREADS: Final = 48
"""This many threads call `check`, a third of them inside each node."""
TASKS: Final = 192
"""This many tasks await `acheck`, a third of them on one event loop inside each node."""
LARGE_SITE: Final = Age(triplets=11_000_000)
MAJORITY: Final = "2 of 3 disks"
NO_DISK: Final = "no disk"
ONLY_DISK: Final = "its one disk"
SYNC_DELAY_MS: Final = 2
"""In the slow cases, each sync of both programs takes this much longer."""

CURVE: Final = {
    connections: ("serve", "postgrey") if connections == 64 else (f"serve-{connections}", f"postgrey-{connections}")
    for connections in (1, 4, 16, 64, 300)
}
"""Our case and postgrey's for each number of connections. Postfix by default opens up to 100 on each of three hosts."""
SLOW_CURVE: Final = {
    connections: (f"serve-slow-{connections}", f"postgrey-slow-{connections}") for connections in CURVE
}
"""The same cases with slower syncs."""

HEADINGS: Final = {
    "moved": "A site that has moved in from postgrey",
    "concurrency": "A new site: fewer and more connections",
    "slow": f"A new site: each sync takes {SYNC_DELAY_MS} ms longer",
    "postfix": "A new site: checks over Postfix's protocol",
    "batches": "A new site: checks in lists, inside a program",
    "stores": "A new site: single checks, beside shared stores",
    "objects": "Replicated objects",
    "workers": "Worker processes, beside redis-py",
    "conditions": "Other loads, and a fault",
    "sustained": "A site that has moved in: cold and sustained",
}
"""The heading of each group in a table. `./run bench all` measures these groups."""
_WITH_BASELINE: Final = (
    *("serve-moved", "many-moved", "check-moved", "acheck-moved"),
    *("serve", "serve-random", "serve-delay", "many", "counter", "counter-1", "dict", "reads"),
)


def groups(baseline: Path | None = None) -> dict[str, list[Case]]:
    """Return the groups of cases in the order of a round, in which the two sides of a ratio are neighbours.

    Args:
        baseline: The Python interpreter of the checkout that runs the cases `base-*`.
    """
    return {
        "moved": _moved(),
        "concurrency": _concurrency(),
        "slow": _slow(),
        "postfix": _postfix(),
        "batches": _batches(),
        "stores": _stores(),
        "objects": _objects(),
        "workers": _workers(),
        "conditions": _conditions(),
        "sustained": _sustained(),
        "others": _others(baseline),
    }


def _case(name: str, label: str, in_flight: int, *layouts: Layout, stored: str = MAJORITY) -> Case:
    return Case(name, label, in_flight, layouts, SECONDS, stored)


def _on_baseline(case: Case, baseline: Path | None, name: str = "") -> Case:
    """Return the same case, run by the baseline. Its name is `base-` and `name`, or else the name of the case."""
    layouts = [partial(layout, python=baseline) for layout in case.layouts]
    return replace(case, name=BASE + (name or case.name), layouts=layouts)


def _submit(in_flight: int) -> Case:
    return _case(f"submit-{in_flight}", "`submit`, no DNS or mail log", in_flight, Embedded)


def _moved() -> list[Case]:
    return [
        _case("postgrey-moved", "postgrey on one host, with the same data", 64, UsedPostgrey, stored=ONLY_DISK),
        _case("serve-moved", "`serve`, as installed", 64, MovedServed),
        _case("check-moved", "`check` in threads, as installed", THREADS, partial(MovedEmbedded, call="check")),
        _case("acheck-moved", "`acheck` in tasks, as installed", TASKS, partial(MovedEmbedded, call="acheck")),
        _case("many-moved", "`check_many`, as installed", 4096, partial(MovedEmbedded, call="check_many")),
    ]


def _sustained() -> list[Case]:
    """Return the sustained cases with cold ones of their own, because only the figures of one run are comparable."""

    def beside_postgrey(suffix: str, warm_up: float) -> list[Case]:
        theirs = _case(f"postgrey-{suffix}", f"postgrey on one host, {suffix}", 64, UsedPostgrey, stored=ONLY_DISK)
        ours = _case(f"serve-{suffix}", f"`serve`, as installed, {suffix}", 64, MovedServed)
        return [replace(case, warm_up=warm_up, seconds=SUSTAINED_SECONDS) for case in (theirs, ours)]

    return [*beside_postgrey("cold", Case.warm_up), *beside_postgrey("sustained", SUSTAINED_WARM_UP)]


def _beside_postgrey(names: tuple[str, str], connections: int, sync_delay_ms: int = 0) -> list[Case]:
    ours, theirs = names
    postgrey, served = (partial(peer, sync_delay_ms=sync_delay_ms) for peer in (Postgrey, Served))
    return [
        Case(theirs, "postgrey on one host", connections, [postgrey], SECONDS, ONLY_DISK),
        Case(ours, "`serve`, as installed", connections, [served], SECONDS, MAJORITY),
    ]


def _on_one_node(name: str, connections: int) -> Case:
    return _case(name, "`serve` on one node", connections, partial(Served, nodes=1), stored=ONLY_DISK)


def _concurrency() -> list[Case]:
    """Return the curve without its point at 64 connections, which is in the group `postfix`."""
    points = [(names, connections) for connections, names in CURVE.items() if connections != 64]
    return [
        _on_one_node("serve-one-1", 1),
        *(case for names, connections in points for case in _beside_postgrey(names, connections)),
    ]


def _slow() -> list[Case]:
    return [
        case
        for connections, names in SLOW_CURVE.items()
        for case in _beside_postgrey(names, connections, SYNC_DELAY_MS)
    ]


def _postfix() -> list[Case]:
    return [
        _on_one_node("serve-one", 64),
        *_beside_postgrey(CURVE[64], 64),
        _case("serve-warm", "`serve` with warm DNS caches", 64, WarmServed),
        _case("serve-11m", "`serve` with 11 million triplets", 64, partial(AgedServed, age=LARGE_SITE)),
        _case("serve-five", "`serve` on five nodes", 64, partial(Served, nodes=5), stored="3 of 5 disks"),
        _case("serve-plain", "`serve` without the C extension", 64, partial(Served, extension=False)),
    ]


def _batches() -> list[Case]:
    many = partial(Embedded, call="check_many")
    return [
        _case("hashicorp", "Go, hashicorp/raft and bbolt", 4096, Hashicorp),
        _case("many", "`check_many`, no DNS or mail log", 4096, many),
        _case("many-11m", "the same with 11 million triplets", 4096, partial(AgedEmbedded, age=LARGE_SITE)),
        _case("many-defaults", "`check_many`, as installed", 4096, partial(many, defaults=True)),
        _case("many-plain", "the same without the C extension", 4096, partial(many, defaults=True, extension=False)),
    ]


def _stores() -> list[Case]:
    return [
        _case("valkey", "Valkey with `WAITAOF`", 256, *valkey.LAYOUTS),
        _case("redis", "Redis with `WAIT`", 256, Redis),
        _submit(256),
        _case("postgres", "PostgreSQL, synchronous standby", 64, Postgres),
        _case("etcd", "etcd", 256, *etcd.LAYOUTS),
        _case("check", "`check` in threads, as installed", THREADS, partial(Embedded, call="check", defaults=True)),
        _case("acheck", "`acheck` in tasks, as installed", TASKS, partial(Embedded, call="acheck", defaults=True)),
    ]


def _objects() -> list[Case]:
    def beside_pysyncobj(work: str, ours: str, theirs: str) -> list[Case]:
        tuned = [partial(PySyncObj, work=work, settings=tuning) for tuning in TUNINGS]
        return [
            _case(work, f"`{ours}`", 256, partial(OurObjects, work=work)),
            _case(f"pysyncobj-{work}", f"PySyncObj's `{theirs}`", 256, *tuned, stored=NO_DISK),
            _case(f"{work}-bulk", f"`{ours}` in batches", 4096, partial(OurObjects, work=f"{work}-bulk")),
            _case(f"pysyncobj-{work}-bulk", f"PySyncObj's `{theirs}`", 4096, *tuned, stored=NO_DISK),
        ]

    return [
        *beside_pysyncobj("counter", "Counter.add", "ReplCounter.add"),
        *beside_pysyncobj("dict", "Dict.set", "ReplDict.set"),
    ]


def _conditions() -> list[Case]:
    random = _case("serve-random", "`serve`, arrivals at random times", 64, partial(Served, rate=1000))
    delay = _case("serve-delay", "`serve`, 1 ms between the nodes", 64, partial(Served, delay_ms=1))
    reads = _case("reads", "local reads of a `Dict`'s row", 1, partial(OurObjects, work="reads"), stored="")
    failover = _case("failover", "`serve`, the leader is killed", 64, Failover)
    return [random, delay, _submit(1), reads, replace(failover, figure="pause_seconds")]


def _workers() -> list[Case]:
    def checks(suffix: str, shape: str, threads: int) -> list[Case]:
        ours = partial(Workers, call="check", threads=threads)
        theirs = partial(RedisPy, call="check", threads=threads)
        return [
            _case(f"worker-{suffix}", f"`check`, {shape}, no DNS", 48, ours),
            _case(f"redis-py-{suffix}", f"redis-py's check, {shape}", 48, theirs),
        ]

    installed = partial(Workers, call="check", threads=1, defaults=True)
    return [
        _case("worker-1", "`check`, one process, as installed", 1, installed),
        _case("worker-defaults", "`check`, 48 processes, as installed", 48, installed),
        *checks("check", "48 processes", threads=1),
        *checks("threads", "3 processes of 16 threads", threads=16),
        _case("worker-get", "`config.get`, 48 processes", 48, partial(Workers, call="get", threads=1), stored=""),
        _case("redis-py-get", "redis-py's `get`, 48 processes", 48, partial(RedisPy, call="get", threads=1), stored=""),
    ]


def _others(baseline: Path | None) -> list[Case]:
    """Return the cases that only serve for comparison with an earlier checkout, or with `--policy`."""
    single = _case("counter-1", "`Counter.add`, one at a time", 1, partial(OurObjects, work="counter"))
    ours = {case.name: case for case in (*_moved(), *_postfix(), *_batches(), *_objects(), *_conditions(), single)}
    return [
        single,
        _case("serve-no-spf", "`serve` without SPF", 64, ServedWithoutSpf),
        *(_on_baseline(ours[name], baseline) for name in _WITH_BASELINE),
        _on_baseline(_submit(1), baseline, "1"),
        _on_baseline(_submit(256), baseline, "256"),
        _submit(1024),
        _on_baseline(_submit(1024), baseline, "1024"),
    ]


@dataclass(frozen=True)
class Ratio:
    """A figure of one case divided by that of another case, round by round."""

    case: str
    against: str
    figure: str = "rate"


RATIOS: Final = (
    Ratio("serve-moved", "postgrey-moved"),
    Ratio("serve-moved", "postgrey-moved", figure="p99_ms"),
    Ratio("serve", "postgrey"),
    Ratio("serve", "postgrey", figure="p99_ms"),
    Ratio("serve-one", "postgrey"),
    Ratio("serve-one-1", "postgrey-1"),
    Ratio("serve-warm", "postgrey"),
    Ratio("serve-11m", "serve"),
    Ratio("counter", "pysyncobj-counter"),
    Ratio("dict", "pysyncobj-dict"),
    Ratio("counter-bulk", "pysyncobj-counter-bulk"),
    Ratio("dict-bulk", "pysyncobj-dict-bulk"),
    Ratio("many", "hashicorp"),
    Ratio("worker-check", "redis-py-check"),
    Ratio("worker-threads", "redis-py-threads"),
    Ratio("worker-get", "redis-py-get"),
    *(Ratio(ours, theirs) for curve in (CURVE, SLOW_CURVE) for ours, theirs in curve.values() if ours != "serve"),
    Ratio("serve-cold", "postgrey-cold"),
    Ratio("serve-cold", "postgrey-cold", figure="p99_ms"),
    Ratio("serve-sustained", "postgrey-sustained"),
    Ratio("serve-sustained", "postgrey-sustained", figure="p99_ms"),
    Ratio("serve-moved", "serve"),
    Ratio("check-moved", "check"),
    Ratio("acheck-moved", "acheck"),
    Ratio("many-moved", "many-defaults"),
    Ratio("many-11m", "many"),
    Ratio("serve-five", "serve"),
    Ratio("serve-plain", "serve"),
    Ratio("many-defaults", "many-plain"),
    *(Ratio(store, "submit-256") for store in ("valkey", "redis", "postgres", "etcd")),
    *(Ratio(name, BASE + name) for name in _WITH_BASELINE),
    Ratio("serve-random", "base-serve-random", figure="p50_ms"),
    Ratio("serve-random", "base-serve-random", figure="p99_ms"),
    Ratio("submit-1", "base-1"),
    Ratio("submit-256", "base-256"),
    Ratio("submit-1024", "base-1024"),
)
