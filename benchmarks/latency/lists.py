"""`./run bench --lists`: what long lists cost a check, and how soon every node uses them.

The cost is the processor time of one durable node at 64 checks in flight, measured in pairs with and without the lists.
No mail matches an entry, so each is looked up to the end. The time until use runs from the call that reads the file
until each of three nodes has let a mail pass because of it. These nodes share one interpreter, so they build their
indexes one after the other; separate hosts do so at the same time.
"""

from __future__ import annotations

import random
import statistics
import threading
import time
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from raftcluster import Node, Verdict
from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.lists.machine import ListsMachine
from tests.support.clusters import Cluster
from tests.support.local_host import LocalHost

SEED: Final = 1
WARM_PAIRS: Final = 5
PAIRS: Final = 80
CHECKS: Final = 500
IN_FLIGHT: Final = 64
CLIENTS: Final = {"500 clients that return": 500, "every client is new": 1 << 24}
LISTED: Final[dict[str, Any]] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
ADDED: Final = LISTED | {"client": "192.0.2.8"}


def run(directory: Path, entries: int) -> int:
    """Measure and print."""
    draw = random.Random(SEED)
    print(f"{entries} entries, seed {SEED}")
    directory.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=directory) as one, TemporaryDirectory(dir=directory) as three:
        file = Path(one, "clients")
        file.write_text("\n".join(_lines(draw, entries)))
        with Cluster(Path(three), 3) as cluster:
            for _ in range(3):
                _spread(list(cluster.nodes.values()), file)
        with Cluster(Path(one), 1) as cluster:
            _cost(cluster.nodes[0], file, draw)
    return 0


def _lines(draw: random.Random, entries: int) -> list[str]:
    """Half names, half addresses and networks of many widths, and as many regular expressions as postgrey has."""
    lines = {LISTED["client"], *(rf"/^mx\d+\..*\.pool{number}\.example$/" for number in range(35))}
    lines.update(f"partner{number}.example" for number in range(entries // 2))
    lines.update(str(IPv6Network((0x20010DB8 << 96 | number << 64, 64))) for number in range(entries // 20))
    while len(lines) < entries:
        lines.add(str(IPv4Network((1 << 30 | draw.getrandbits(30), draw.randint(16, 32)), strict=False)))
    return sorted(lines)


def _spread(nodes: list[Node], file: Path) -> None:
    edited = file.with_name("edited")
    edited.write_text(f"{file.read_text()}\n{ADDED['client']}")
    for what, path, mail in ("new file", file, LISTED), ("one line more", edited, ADDED):
        began, used = time.monotonic(), time.process_time()
        nodes[-1].greylist.lists.load(path, name=file.name, sync=True)
        committed = time.monotonic()
        for node in nodes:
            node.greylist.lists.revision(consistency="linearizable")
            assert node.greylist.check(**mail).reason == "allowed"
        print(
            f"{what}: committed after {committed - began:.2f} s, "
            f"in use at all nodes after {time.monotonic() - began:.2f} s; "
            f"processor {time.process_time() - used:.2f} s"
        )
    nodes[-1].greylist.lists.drop(file.name)


def _cost(node: Node, file: Path, draw: random.Random) -> None:
    node.greylist.lists.load(file)
    # Swapped in place: an import between two turns would be measured with them.
    both = {True: node.greylist.lists, False: GreylistLists(LocalHost([ListsMachine()]))}
    for traffic, clients in CLIENTS.items():
        turns: dict[bool, list[float]] = {False: [], True: []}
        for _ in range(WARM_PAIRS + PAIRS):
            for listed in draw.sample([False, True], 2):
                node.greylist.lists = both[listed]
                turns[listed].append(_turn(node, draw, clients, CHECKS))
        before, after = turns[False][WARM_PAIRS:], turns[True][WARM_PAIRS:]
        added = statistics.median(b - a for a, b in zip(before, after, strict=True))
        mean = statistics.mean(before)  # It includes the checkpoints, which fall into few turns.
        print(
            f"{traffic}: {mean * 1e6:.1f} us a check without the lists, "
            f"{added * 1e6:.1f} us more with them ({added / mean:.1%})"
        )


def _turn(node: Node, draw: random.Random, clients: int, checks: int) -> float:
    """Seconds of processor time per check; each has a new sender."""
    mails: list[dict[str, Any]] = [
        {
            "client": f"10.{n & 255}.{n >> 8 & 255}.{n >> 16}",
            "client_name": f"mail.site{n}.example",
            "sender": f"u{draw.getrandbits(24)}x@site{n}.example",
            "recipient": f"user{n % 200}@example.org",
        }
        for n in draw.choices(range(clients), k=checks)
    ]
    finished = threading.Semaphore(0)
    failures: list[object] = []

    def on_verdict(verdict: Verdict | None, error: RaftclusterError | None) -> None:
        if verdict is None or verdict.degraded:
            failures.append(error or verdict)
        ask()

    def ask() -> None:
        try:
            mail = mails.pop()
        except IndexError:
            finished.release()
        else:
            node.greylist.submit(on_verdict, **mail)

    used = time.process_time()
    for _ in range(IN_FLIGHT):
        ask()
    for _ in range(IN_FLIGHT):
        finished.acquire()
    if failures:
        raise RuntimeError(f"{len(failures)} checks were not decided, such as: {failures[0]}")
    return (time.process_time() - used) / checks
