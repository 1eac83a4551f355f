"""How long the library's reads hold the tick thread: `python -m benchmarks.latency.tick_thread [CASE...]`.

Each line has the processor time of a call's longest turn on that thread, and of the whole call. It has both for a first
and for a repeated call.

Objects are read from the real overlay and LMDB, but without a node, whose sweeps and checkpoints would end the state
that is being measured. The cases `node`, `streams` and `quarantine` read from a real node.
"""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final
from unittest.mock import patch

from benchmarks import held_search
from benchmarks.support.filling import DAY_MS, bring, cluster_now
from raftcluster.consensus.runtime import Runtime
from raftcluster.consensus.table_comparer import SLICE_REMOVALS
from raftcluster.internal import limits
from raftcluster.leases import machine as leases
from raftcluster.leases.limits import LEASES
from raftcluster.mail.quarantine.limits import QUARANTINE_MESSAGES
from raftcluster.objects import Dict, Queue
from raftcluster.server.web import metrics
from raftcluster.testing import Cluster
from tests.objects.hosts import StoredObjectHost

ROWS: Final = 200_000

_durations: list[float] = []


class Entries(Dict[str, str], name="entries"):
    """Stands for all tables: sets, counters and rate limits are read by the same code."""


class Jobs(Queue[int], name="jobs"):
    """A queue of which only the indexes are filled, because counting reads nothing else."""


class _TimedHost(StoredObjectHost):
    def query(self, machine: str, read: Any, **options: Any) -> Any:
        return super().query(machine, partial(_timed, read))


def _timed(read: Callable[..., Any], *arguments: Any) -> Any:
    began = time.thread_time()
    try:
        return read(*arguments)
    finally:
        _durations.append(time.thread_time() - began)


def _measure(state: str, calls: Mapping[str, Callable[[], object]]) -> None:
    for name, call in calls.items():
        columns = ""
        for _ in range(2):
            _durations.clear()
            began = time.process_time()
            call()
            columns += f"{1000 * max(_durations, default=0):9.1f} of {1000 * (time.process_time() - began):4.0f} ms"
        print(f"{state:36}{name:16}{columns}", flush=True)


def _measure_table(state: str, entries: Entries) -> None:
    calls: dict[str, Callable[[], object]] = {
        "len": lambda: len(entries),
        "first rows": lambda: list(islice(entries, 300)),
        "last rows": lambda: list(islice(reversed(entries), 300)),
    }
    _measure(state, calls)


def _scattered_keys() -> list[str]:
    return [f"user{number}@example.org" for number in random.Random(1).sample(range(ROWS), ROWS)]


def _expiry(folder: Path) -> None:
    with closing(_TimedHost(Entries, folder)) as host:
        keys = _scattered_keys()
        host.write("table", keys[: ROWS // 10], "value", ttl=10)
        host.write("table", keys[ROWS // 10 :], "value", ttl=20)
        host.checkpoint()
        for state in ("live", "a tenth expired", "expired"):
            _measure_table(state, host.handle)
            host.advance(10)
        host.write("table", keys, "value", ttl=20)
        _measure_table("renewed, before a checkpoint", host.handle)
        host.checkpoint()
        _measure_table("renewed", host.handle)


def _deletion(folder: Path) -> None:
    keys = _scattered_keys()
    for state in ("deleted, before a checkpoint", "deleted, in runs"):
        with closing(_TimedHost(Entries, folder / state)) as host:
            host.write("table", keys, "value")
            host.checkpoint()
            for start in range(0, ROWS, limits.CHECKPOINT_KEYS):
                host.write("table", keys[start : start + limits.CHECKPOINT_KEYS])
                if state.endswith("in runs"):
                    host.checkpoint()
            _measure(state, {"digest": partial(_timed, _read_slice, host)})
            _measure_table(state, host.handle)


def _read_slice(host: StoredObjectHost) -> None:
    stop = host.overlay.horizon("entries.rows", b"", SLICE_REMOVALS)
    host.overlay.page("entries.rows", b"", stop, limits.COMPARE_ROWS, limits.COMPARE_BYTES)


def _large_values(folder: Path) -> None:
    with closing(_TimedHost(Entries, folder)) as host:
        host.write("table", map(str, range(300)), "x" * (limits.OBJECT_ROW_BYTES - 10))
        host.checkpoint()
        _measure_table("300 values of 256 KiB", host.handle)


def _queue(folder: Path) -> None:
    with closing(_TimedHost(Jobs, folder)) as host:
        jobs = host.handle
        ends = [(host.now / 1000 + 1 + number / ROWS, number) for number in range(ROWS)]
        host.write("_taken", ends, None)
        host.write("_Queue__deaths", ends, None)
        host.checkpoint()
        host.advance(1)
        for state in ("delayed or taken", "half overdue, half dead", "overdue, dead"):
            _measure(state, {name: getattr(jobs, name) for name in ("is_ready", "count_ready", "count_dead")})
            host.advance(0.5)


def _measure_node(state: str, calls: Mapping[str, Callable[[], object]]) -> None:
    call = Runtime.call

    def timed_call(runtime: Runtime, work: Callable[..., Any], **options: Any) -> Any:
        return call(runtime, partial(_timed, work), **options)

    with patch.object(Runtime, "call", timed_call):
        _measure(state, calls)


def _streams(folder: Path) -> None:
    with Cluster(1, Entries, directory=folder, replay=False) as cluster:
        node = cluster[0]
        entries = Entries(node, deadline=60)
        entries.table.watch().close()
        for batch in range(100):
            entries.update({f"{batch}/{number}": "x" * 1_500 for number in range(100)})
        for _ in range(limits.SCAN_ROWS):
            node.notifications.publish("info", "text", payload=["ab"] * 2_700, deadline=60)
        calls: dict[str, Callable[[], object]] = {
            "watch": lambda: list(islice(entries.table.watch(since=0), 10_000)),
            "notifications": lambda: node.notifications.list(consistency="local"),
            "subscription": lambda: list(islice(node.notifications.subscribe(since=0), limits.SCAN_ROWS)),
        }
        _measure_node("full pages of large items", calls)


def _quarantine(folder: Path) -> None:
    with Cluster(1, directory=folder, replay=False) as cluster:
        node = cluster[0]
        held_search.fill(node, folder / "messages", QUARANTINE_MESSAGES)
        calls: dict[str, Callable[[], object]] = {
            "list": lambda: node.quarantine.list(consistency="local"),
            "list since": lambda: node.quarantine.list(since=time.time(), consistency="local"),
            "search": lambda: node.quarantine.search(recipient="nobody@example.org", consistency="local"),
            "live, ready": node.status,
            "metrics": lambda: metrics.scrape(node, node.status()),
        }
        _measure_node("full quarantine", calls)


def _node(folder: Path) -> None:
    with Cluster(1, directory=folder, replay=False) as cluster:
        node = cluster[0]
        greylist = node.greylist
        bring(node, 0, ROWS, cluster_now(node) + DAY_MS)
        for batch in range(1_000):
            entries = [["allow", "sender", f"s{batch}x{number}@example.org", "", None] for number in range(10)]
            node.propose("lists", ["add", entries, "", "", "", False], deadline=60)
        for number in range(LEASES):
            acquire = ["acquire", f"lease{number}", node.id, node.name, 600_000, 0]
            node.propose(leases.NAME, acquire, deadline=60)
        calls: dict[str, Callable[[], object]] = {
            "status": node.status,
            "overview": node.overview,
            "audit": lambda: node.audit(1_000),
            "leases": lambda: node.lease.list(consistency="local"),
            "records": greylist.records.show,
            "search": lambda: greylist.records.show(sender="nobody@example.org"),
            "stats": greylist.stats,
            "list entries": greylist.lists.show,
            "list changes": greylist.lists.changes,
        }
        _measure_node("built-in state machines", calls)


CASES: Final = {
    "expiry": _expiry,
    "deletion": _deletion,
    "large": _large_values,
    "queue": _queue,
    "node": _node,
    "streams": _streams,
    "quarantine": _quarantine,
}


def main(names: Sequence[str]) -> None:
    """Measure and print the named cases, or all of them."""
    if not CASES.keys() >= set(names):
        sys.exit(f"the cases are: {', '.join(CASES)}")
    for name in names or CASES:
        with TemporaryDirectory() as folder:
            CASES[name](Path(folder))


if __name__ == "__main__":
    main(sys.argv[1:])
