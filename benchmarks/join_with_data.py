"""How long a join with `keep_data` takes: `python -m benchmarks.join_with_data DIRECTORY [MESSAGES [TRIPLETS]]`.

It is compared with a backup and a restore of the same host, and should take at most twice as long. Each ends when a
running node has all records. DIRECTORY must not exist yet, and is deleted afterwards.

Each step runs in a new process. Its memory is the peak of the anonymous pages, which leaves out the mapped tables.
"""

from __future__ import annotations

import multiprocessing
import shutil
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import psutil

import raftcluster
from benchmarks.held_copies import Holding
from benchmarks.held_search import fill
from benchmarks.support.filling import DAY_MS, bring, cluster_now
from raftcluster import Node
from raftcluster.mail.quarantine.extension import FOLDER
from raftcluster.storage.unmerged import is_merging
from tests.support.helpers import eventually, free_ports

PATIENCE_SECONDS: Final = 1_800.0
SAMPLE_SECONDS: Final = 0.05
HOLDING: Final[dict[str, Any]] = {"quarantine": ("127.0.0.1", 0), "nameservers": "none"}


def _address() -> tuple[str, int]:
    return "127.0.0.1", free_ports(1)[0]


def _fill(host: Path, messages: int, triplets: int) -> None:
    raftcluster.init(host, cluster="standalone", node="mx2", listen=_address())
    with Node.open(host, nameservers="none") as node:
        fill(node, host / FOLDER, messages)
        bring(node, 0, triplets, cluster_now(node) + 30 * DAY_MS)


def _back_up(host: Path, file: Path) -> float:
    with Node.open(host, **HOLDING) as node:
        begin = time.monotonic()
        node.backup(file)
        return time.monotonic() - begin


def _restore(host: Path, file: Path) -> float:
    begin = time.monotonic()
    raftcluster.restore(host, file, node="mx2", listen=_address())
    with Node.open(host, **HOLDING):
        return time.monotonic() - begin


def _join(host: Path, member: tuple[str, int], token: str) -> float:
    begin = time.monotonic()
    raftcluster.join(host, address=member, token=token, node="mx2", listen=_address(), keep_data=True)
    return time.monotonic() - begin


def _merge(host: Path, messages: int, triplets: int) -> float:
    begin = time.monotonic()
    with Node.open(host, **HOLDING) as node:
        eventually(lambda: not is_merging(host), PATIENCE_SECONDS)
        seconds = time.monotonic() - begin
        assert (node.overview()["held_messages"], node.greylist.stats()["records"]) == (messages, triplets)
    return seconds


def _with_memory(step: Callable[..., float], *arguments: Any) -> tuple[float, int]:
    samples = []
    is_done = threading.Event()

    def sample() -> None:
        while not is_done.wait(SAMPLE_SECONDS):
            memory = psutil.Process().memory_info()
            samples.append(memory.rss - memory.shared)

    threading.Thread(target=sample, daemon=True).start()
    seconds = step(*arguments)
    is_done.set()
    return seconds, max(samples, default=0)


def _measure(what: str, step: Callable[..., float], *arguments: Any) -> float:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        seconds, memory = process.submit(_with_memory, step, *arguments).result()
    print(f"{what:16} {seconds:7.2f} s {memory / 1e6:5.0f} MB", flush=True)
    return seconds


def main(directory: Path, messages: int = 10_000, triplets: int = 1_000_000) -> None:
    """Print the time and the memory of each step."""
    directory.mkdir()
    host = directory / "mx2"
    member = Holding("mx1", directory, *free_ports(2))
    try:
        _fill(host, messages, triplets)
        baseline = _measure("backup", _back_up, host, directory / "backup")
        baseline += _measure("restore, start", _restore, directory / "restored", directory / "backup")
        raftcluster.init(member.directory, cluster="mail", node="mx1", listen=member.place)
        member.start()
        token = str(eventually(lambda: member.client.members.invite("mx2")))
        joining = _measure("join", _join, host, member.place, token)
        joining += _measure("start, merge", _merge, host, messages, triplets)
        print(f"joining takes {joining / baseline:.2f} times as long as a backup and a restore")
    finally:
        with suppress(AssertionError):  # It was never started.
            member.kill()
        shutil.rmtree(directory)


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
