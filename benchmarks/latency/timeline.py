"""`./run bench --timeline` shows how long each check takes while the cluster goes through changes and faults.

A node stands still, comes back with a snapshot, leads, and is killed. A member joins, and all certificates are
replaced.

Three `serve` processes; checks at the two nodes that nothing happens to, over Postfix's protocol.
"""

from __future__ import annotations

import shutil
import threading
import time
from pathlib import Path
from typing import Any, Final

from matplotlib.figure import Figure

from raftcluster.internal import limits
from tests.long.rollover.load import Load
from tests.support.helpers import eventually
from tests.support.served import SECONDS, Served, ServedCluster, retried

CHECKS_A_SECOND: Final = 500.0
STEP_SECONDS: Final = 5.0


def run(directory: Path, file: Path) -> None:
    """Plot in `file` how long each check took, and what happened meanwhile."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    marks: list[tuple[float, str]] = []
    with ServedCluster(directory, 4) as cluster:
        for _ in range(2):
            cluster.grow()
        eventually(cluster.settled, SECONDS, "quiet")
        *asked, third = cluster.nodes
        with Load(asked, CHECKS_A_SECOND, directory) as load:
            begun = time.monotonic()

            def mark(what: str) -> None:
                marks.append((round(time.monotonic() - begun, 3), what))
                print(f"{marks[-1][0]:7.2f} s  {what}", flush=True)

            _happen(cluster, asked[0], third, mark)
            load.end()
        assert not load.errors and not load.degraded(), (load.errors, load.degraded()[:3])
    shutil.rmtree(directory)
    figure = Figure(figsize=(10, 5.5), layout="constrained")
    axes = figure.subplots()
    axes.plot([each.at - begun for each in load.answers], [each.seconds * 1000 for each in load.answers], ".", ms=2)
    axes.set(yscale="log", xlabel="seconds", ylabel="a check took, ms")
    for at, what in marks:
        axes.axvline(at, color="grey", linewidth=0.8)
        axes.text(at, axes.get_ylim()[1], f" {what}", rotation=90, va="top", ha="left", fontsize=7)
    figure.savefig(file)
    print(f"The plot is {file}.")


def _happen(cluster: ServedCluster, first: Served, third: Served, mark: Any) -> None:
    _pass()
    retried(lambda: first.client.transfer(first.name), "leadership")
    mark("a node stands still")
    third.pause()
    applied = first.client.status()["applied_index"]
    eventually(lambda: first.client.status()["applied_index"] > applied + 2 * limits.LOG_KEEP_ENTRIES, SECONDS, "load")
    mark("it is back, and catches up")
    third.resume()
    eventually(cluster.settled_but_for_load, SECONDS, "it has caught up")
    _pass()
    mark("leadership is moved to it")
    retried(lambda: first.client.transfer(third.name), "leadership")
    _pass()
    mark("it is killed")
    third.kill()
    _pass()
    mark("it is started again")
    third.start()
    _pass()
    mark("a member joins: all certificates anew")
    cluster.grow()
    _pass()
    mark("the end")


def _pass() -> None:
    threading.Event().wait(STEP_SECONDS)
