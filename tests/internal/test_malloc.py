"""Freed memory returns to the operating system, from every thread's arena."""

import gc
import os
import re
import subprocess
import sys
import threading
import weakref
from contextlib import closing
from pathlib import Path

import pytest

from raftcluster.internal import limits
from raftcluster.internal.system import malloc
from tests.support.helpers import PATIENCE_SECONDS, eventually

pytestmark = pytest.mark.slow

BLOCK_BYTES = 64 * 1024  # from an arena, not mapped by itself
BLOCKS = 1000


def anonymous_bytes() -> int:
    """Anonymous memory of this process in bytes."""
    found = re.search(r"^Anonymous: +(\d+) kB$", Path("/proc/self/smaps_rollup").read_text(), re.MULTILINE)
    assert found
    return int(found[1]) * 1024


def test_trim_releases_free_memory_from_every_arena() -> None:
    kept: list[list[bytes]] = []

    def fill() -> None:
        blocks = [os.urandom(BLOCK_BYTES) for _ in range(BLOCKS)]
        kept.append(blocks[::100])  # Only the gaps between these blocks can be returned.

    thread = threading.Thread(target=fill)
    thread.start()
    thread.join()
    before = anonymous_bytes()
    malloc.trim()
    assert before - anonymous_bytes() > 0.5 * BLOCKS * BLOCK_BYTES, f"{before / limits.MIB:.0f} MiB"
    assert all(len(block) == BLOCK_BYTES for blocks in kept for block in blocks)


def test_trimmer_releases_free_memory_periodically(monkeypatch):
    monkeypatch.setattr(malloc, "TRIM_SECONDS", 0.01)
    with closing(malloc.Trimmer()) as trimmer:
        trimmer.start()
        for _ in range(2):
            blocks = [os.urandom(BLOCK_BYTES) for _ in range(BLOCKS)]
            wanted = anonymous_bytes() - 0.5 * BLOCKS * BLOCK_BYTES
            blocks = blocks[::100]  # glibc does not return the gaps between these blocks by itself.
            eventually(lambda wanted=wanted: anonymous_bytes() < wanted, PATIENCE_SECONDS, "the gaps are returned")


def test_gc_threshold_is_raised_temporarily_and_then_restored() -> None:
    class Node:
        def __init__(self) -> None:
            self.itself = self

    before = gc.get_threshold()
    gone: list[bool] = []
    with malloc.rare_collections():
        assert gc.get_threshold()[0] == malloc.COLLECT
        assert gc.get_freeze_count() > 0
        weakref.finalize(Node(), gone.append, True)
        for _ in range(700):
            Node()
        assert not gone
        for _ in range(malloc.COLLECT):
            Node()
        assert gone
    assert gc.get_threshold() == before
    assert gc.get_freeze_count() == 0


ARENAS = """
import re, sys, threading
from raftcluster.internal.system import malloc
if sys.argv[1] == "lean":
    malloc.lean()
kept, barrier = [], threading.Barrier(12)
def hold():
    barrier.wait()
    kept.append([bytes(100_000) for _ in range(8)])
    barrier.wait()
threads = [threading.Thread(target=hold) for _ in range(12)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
starts = [int(line.split("-")[0], 16) for line in open("/proc/self/maps") \
if re.search(r" rw-p 00000000 00:00 0 *$", line)]
print(sum(start % (64 << 20) == 0 for start in starts))
"""


def test_malloc_tuning_limits_the_number_of_arenas() -> None:
    """glibc's arenas but for the first are aligned to 64 MiB."""

    def arenas(how: str) -> int:
        command = [sys.executable, "-c", ARENAS, how]
        return int(subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout)

    assert arenas("lean") <= 1 < arenas("usual")


LARGE = """
import os, re, sys
from raftcluster.internal.system import malloc
if sys.argv[1] == "lean":
    malloc.lean()
def anonymous_kib():
    return int(re.search(r"^Anonymous: +([0-9]+) kB$", open("/proc/self/smaps_rollup").read(), re.MULTILINE)[1])
os.urandom(16 << 20)  # the first large block that is freed
before = anonymous_kib()
large, kept = [], []
for _ in range(10):
    large.append(os.urandom(2 << 20))
    kept.append(os.urandom(100_000))
large.clear()
print(anonymous_kib() - before)
"""


def test_tuned_malloc_returns_large_freed_blocks_to_the_os() -> None:
    def kib(how: str) -> int:
        command = [sys.executable, "-c", LARGE, how]
        return int(subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout)

    assert kib("lean") < 2 * 1024 < 10 * 1024 < kib("usual")


ENTRIES = """
import resource
from raftcluster.internal import limits
from raftcluster.internal.system import malloc
malloc.lean()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(100):
    copies = [b"x" * limits.ENTRY_BYTES for _ in range(4)]
    copies.clear()
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def test_repeated_allocations_cause_few_page_faults() -> None:
    command = [sys.executable, "-c", ENTRIES]
    faults = int(subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout)
    pages_of_one_round = 4 * limits.ENTRY_BYTES // os.sysconf("SC_PAGE_SIZE")
    assert faults < 3 * pages_of_one_round
