"""What a large quarantine costs its hosts: `python -m benchmarks.held_copies DIRECTORY [MESSAGES]`.

Two real processes hold the same small messages. DIRECTORY must not exist yet, and is deleted afterwards. The index for
searches is not built, because `held_search` measures that.
"""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from benchmarks.held_search import fill
from raftcluster import Service
from raftcluster.errors import RaftclusterError
from raftcluster.events.system_log import SystemLog
from raftcluster.mail.quarantine.extension import FOLDER
from tests.support.helpers import free_ports
from tests.support.served import Served

WATCHED_SECONDS: Final = 20.0
PATIENCE_SECONDS: Final = 1_800.0
WITHOUT_INDEX: Final = (
    "from raftcluster.mail.quarantine.search import index; index.SearchIndex.start = lambda self: None; "
)


class Holding(Served):
    """A node that runs the quarantine."""

    def command(self) -> list[str]:
        python, flag, option, program, *arguments = super().command()
        options = ["--quarantine", "127.0.0.1:0", "--nameserver", "none"]
        return [python, flag, option, WITHOUT_INDEX + program, *arguments, *options]

    def processor_seconds(self) -> float:
        return float(sum(psutil.Process(self.pid).cpu_times()[:2]))

    def has_counted(self) -> bool:
        return bool(self.client.status()["quarantine"]["to_fetch"] == 0)


def _measure(what: str, node: Holding, is_done: Callable[[], object]) -> None:
    """Wait for a condition, and print the time that has passed, and the node's processor time and memory."""
    begin = time.monotonic()
    processor = node.processor_seconds()
    while True:
        with suppress(RaftclusterError, KeyError):
            if is_done():
                break
        assert time.monotonic() - begin < PATIENCE_SECONDS, what
        time.sleep(0.2)
    memory = psutil.Process(node.pid).memory_info()
    print(
        f"{what}: {time.monotonic() - begin:.2f} s, {node.processor_seconds() - processor:.2f} s of processor time, "
        f"{(memory.rss - memory.shared) / 1e6:.0f} MB of its own",
        flush=True,
    )


def _is_quiet(node: Holding) -> bool:
    before = node.processor_seconds()
    time.sleep(6)
    return node.processor_seconds() - before < 0.15


def _after(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() >= end


def _fill(first: Holding, count: int) -> None:
    first.init()
    outlet = SystemLog(journal=None, syslog=None)
    with Service(first.directory, ready_seconds=600, nameservers="none", outlet=outlet) as service:
        service.node.quarantine.configure({"messages": count})
        fill(service.node, first.directory / FOLDER, count)


def _watch(first: Holding, second: Holding) -> None:
    first.launch()
    _measure("start until `status` answers", first, first.client.status)
    _measure("then until the messages are counted", first, first.has_counted)
    _measure("then until the survey has ended", first, lambda: _is_quiet(first))
    _measure("`status`", first, first.client.status)
    _measure("idle", first, _after(WATCHED_SECONDS))
    names = os.listdir(first.directory / FOLDER)
    discarded = names.pop()
    first.client.quarantine.discard(discarded)
    _measure("a discard until its file is gone", first, lambda: not (first.directory / FOLDER / discarded).exists())

    second.join(first)
    (second.directory / FOLDER).mkdir(mode=0o700)
    for name in names:
        os.link(f"{first.directory}/{FOLDER}/{name}", f"{second.directory}/{FOLDER}/{name}")
    second.launch()
    _measure("a second host joins", first, lambda: second.has_counted() and _is_quiet(first) and _is_quiet(second))
    second.stop()
    second.launch()
    _measure("that host restarts", first, lambda: second.has_counted() and _is_quiet(first) and _is_quiet(first))
    _measure("idle with two hosts", first, _after(WATCHED_SECONDS))
    print(first.client.status()["quarantine"])


def main(directory: Path, count: int) -> None:
    """Fill two nodes in `directory` with `count` messages, and print what the first one spends."""
    directory.mkdir(mode=0o700)
    nodes = [Holding(name, directory, *free_ports(2)) for name in ("mx1", "mx2")]
    try:
        _fill(nodes[0], count)
        _watch(*nodes)
    finally:
        for node in nodes:
            with suppress(AssertionError):  # It was never started.
                node.kill()
        shutil.rmtree(directory)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else 1_000_000)
