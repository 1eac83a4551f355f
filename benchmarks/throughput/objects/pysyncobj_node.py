"""A node of plain PySyncObj with its callers. Its arguments are `SETTINGS ADDRESS OTHER...`.

SETTINGS are the arguments of `SyncObjConf` as JSON. It takes "status" and "run" as `our_node` does.
"""

import json
import sys

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplCounter, ReplDict

from benchmarks.throughput.objects.loop import VALUE, Call, Loop, reply


def main() -> None:
    settings, address, *others = sys.argv[1:]
    visits, names = ReplCounter(), ReplDict()
    node = SyncObj(address, others, SyncObjConf(**json.loads(settings)), consumers=[visits, names])
    calls: dict[str, Call] = {
        "counter": lambda done, key: visits.add(1, callback=done),
        "dict": lambda done, key: names.set(key, VALUE, callback=done),
    }
    for line in sys.stdin:
        match json.loads(line):
            case ["status"]:
                leader = node.getStatus()["leader"]
                linked = [address, *(each.id for each in node.otherNodes if node.isNodeConnected(each))]
                reply({"id": address, "leader": leader and leader.id, "voters": linked})
            case ["run", in_flight, seconds, warm_up, work]:
                Loop(calls[work]).run(in_flight, seconds, warm_up)
            case other:
                raise SystemExit(f"unknown request {other!r}")


if __name__ == "__main__":
    main()
