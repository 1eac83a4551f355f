"""A node with `MACHINES` and their callers, driven by JSON lines. The first one is that of `caller`.

["status"]                                          -> the node's status
["invite", name]                                    -> a token
["run", in flight, seconds, warm-up, work]          -> see `Loop.run`
"""

import json
import sys
from functools import partial
from itertools import cycle, islice
from typing import Any

from benchmarks.support.creation import create
from benchmarks.throughput.caller import serve_requests
from benchmarks.throughput.objects.loop import DEADLINE_SECONDS, KEYS, NAMES, VALUE, Callback, Loop, reply, run_reads
from benchmarks.throughput.objects.machines import MACHINES, Names, Visits
from raftcluster import Node
from raftcluster.errors import RaftclusterError

BATCH_CALLS = 1024
"""A batch has this many calls."""
FILL_ROWS = 500
"""One command fills in this many rows."""


def measure(node: Node, work: str, in_flight: int, seconds: float, warm_up: float) -> None:
    """Do the work of this name, and print what `Loop.run` prints."""
    visits = Visits(node, deadline=DEADLINE_SECONDS)
    names = Names(node, deadline=DEADLINE_SECONDS)
    if work == "reads":
        for start in range(0, KEYS, FILL_ROWS):
            names.update(dict.fromkeys(NAMES[start : start + FILL_ROWS], VALUE))
        run_reads(Names(node, consistency="local").get, seconds, warm_up)
        return
    keys = cycle(NAMES)

    def add_many(done: Callback, _: str) -> None:
        batch = visits.add.batch()
        for _number in range(BATCH_CALLS):
            batch.add(1)
        batch.submit(partial(_on_outcomes, done))

    def set_many(done: Callback, _: str) -> None:
        batch = names.set.batch()
        for key in islice(keys, BATCH_CALLS):
            batch.add(key, VALUE)
        batch.submit(partial(_on_outcomes, done))

    loops = {
        "counter": Loop(lambda done, key: visits.add.submit(done, 1)),
        "dict": Loop(lambda done, key: names.set.submit(done, key, VALUE)),
        "counter-bulk": Loop(add_many, BATCH_CALLS),
        "dict-bulk": Loop(set_many, BATCH_CALLS),
    }
    loops[work].run(in_flight, seconds, warm_up)


def _on_outcomes(done: Callback, outcomes: list[Any] | None, error: Exception | None) -> None:
    """Pass on the answer to a batch, which has failed if any of its calls was rejected."""
    rejections = [outcome for outcome in outcomes or () if isinstance(outcome, RaftclusterError)]
    done(outcomes, rejections[0] if rejections else error)


def main() -> None:
    directory, listen, first, token, _ = json.loads(sys.stdin.readline())
    create(directory, listen, first, token, MACHINES)
    with Node.open(directory, machines=MACHINES) as node:
        reply("open")
        for request in serve_requests(node):
            match request:
                case ["run", in_flight, seconds, warm_up, work]:
                    measure(node, work, in_flight, seconds, warm_up)
                case other:
                    raise SystemExit(f"unknown request {other!r}")


if __name__ == "__main__":
    main()
