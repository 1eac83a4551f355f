"""A product that changes from KiB to bytes: `python -P migrating_member.py old|migrating|worker PATH`.

The version of raftcluster is given as PYTHONPATH. For each line of input it stores 5 KiB, and prints the outcome.
"""

from __future__ import annotations

import sys

import raftcluster
from raftcluster import Migration, Node, Rejected, Worker
from raftcluster.objects import Dict

TIMEOUT = 60.0


def to_bytes(kib: int) -> int:
    return kib * 1024


class Sizes(Dict[str, int], name="sizes"): ...


class Sizes2(Dict[str, int], name="sizes", version=2, upgrade={1: to_bytes}): ...


def open_host(role: str, path: str) -> Node | Worker:
    if role == "worker":
        return Worker(path, timeout=TIMEOUT)
    machine = Sizes() if role == "old" else Migration(old=Sizes(), new=Sizes2())
    return Node.open(path, machines=[machine], ready_seconds=TIMEOUT)


def main(role: str, path: str) -> None:
    with open_host(role, path) as host:
        print(raftcluster.__file__, flush=True)
        for line in sys.stdin:
            try:
                Sizes(host, deadline=TIMEOUT).set(line.strip(), 5)
            except Rejected as error:
                print(error.code, flush=True)
            else:
                print("done", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
