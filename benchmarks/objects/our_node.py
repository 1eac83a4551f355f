"""`python -m benchmarks.objects.our_node`: a node with `MACHINES` and their callers, driven by JSON lines. The first
one is that of `benchmarks.caller`.

["status"]                                          -> the node's status
["invite", name]                                    -> a token
["run", in flight, seconds, warm-up, work]          -> see `Loop.run`
["fill", "greylist" or "table", rows]               -> the number of rows, when they are there
"""

from __future__ import annotations

import json
import sys
from hashlib import sha256

from benchmarks.caller import create, invite
from benchmarks.filling import BATCH, DAY_MS, bring, cluster_now
from benchmarks.objects.loop import DEADLINE_SECONDS, LIMIT, VALUE, Call, Loop, reply
from benchmarks.objects.machines import MACHINES, Limits, LimitsByHand, Names, Visits, VisitsByHand
from raftcluster import Node

ROW = "r" * 80
"""About as long as the record of a triplet."""


def calls(node: Node) -> dict[str, Call]:
    """By the name of the work."""
    seconds = DEADLINE_SECONDS
    visits, names, limits = (
        Visits(node, deadline=seconds),
        Names(node, deadline=seconds),
        Limits(node, deadline=seconds),
    )
    return {
        "counter": lambda done, key: visits.add.submit(done, 1),
        "dict": lambda done, key: names.set.submit(done, key, VALUE),
        "limit": lambda done, key: limits.take.submit(done, key, 1, LIMIT),
        "counter-by-hand": lambda done, key: node.submit(VisitsByHand.name, ["add", 1, ""], done, deadline=seconds),
        "limit-by-hand": lambda done, key: node.submit(
            LimitsByHand.name, ["take", key, 1, LIMIT], done, deadline=seconds
        ),
    }


def fill_table(node: Node, rows: int) -> None:
    """With keys that are scattered and rows that expire, as the greylist's."""
    names = Names(node, deadline=60)
    for start in range(0, rows, BATCH):
        numbers = range(start, min(start + BATCH, rows))
        names.update({sha256(b"%d" % each).hexdigest()[:16]: ROW for each in numbers}, DAY_MS / 1000)
    assert len(names) == rows


def main() -> None:
    directory, listen, first, token, _ = json.loads(sys.stdin.readline())
    create(directory, listen, first, token, MACHINES)
    with Node.open(directory, machines=MACHINES) as node:
        reply("open")
        for line in sys.stdin:
            match json.loads(line):
                case ["status"]:
                    reply(node.status())
                case ["invite", name]:
                    reply(invite(node.members.invite, name))
                case ["run", in_flight, seconds, warm_up, work]:
                    Loop(calls(node)[work]).run(in_flight, seconds, warm_up)
                case ["fill", "greylist", rows]:
                    bring(node, 0, rows, cluster_now(node) + DAY_MS)
                    reply(rows)
                case ["fill", "table", rows]:
                    fill_table(node, rows)
                    reply(rows)
                case other:
                    raise SystemExit(f"unknown request {other!r}")


if __name__ == "__main__":
    main()
