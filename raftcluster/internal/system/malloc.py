"""Memory tuning for a node's process: return freed memory to the system, and collect garbage less often.

glibc keeps the memory that each thread's arena has once held. Snapshots briefly need a lot of memory on several
threads, so a node would keep growing for hours, until every arena had handled a snapshot. If the C library is not
glibc, `trim` and `lean` do nothing.
"""

import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftcluster.internal.concurrency.background import Background

COLLECT: Final = 20_000
"""Net number of new objects that triggers a garbage collection. Python's default is 2,000."""
LARGE_BYTES: Final = 2 * 1024 * 1024
"""Size above which malloc allocates a block with mmap, at the cost of a fault for each page.

Copies of a full log entry stay below this size.
"""
SPARE_BYTES: Final = 4 * LARGE_BYTES
"""Free memory that a malloc arena may keep at its end.

This lets the next log entry reuse pages that are already mapped.
"""
TRIM_SECONDS: Final = 60.0
"""Interval at which a `Trimmer` returns free pages to the system."""
_TRIM_THRESHOLD: Final = -1  # M_TRIM_THRESHOLD, M_MMAP_THRESHOLD and M_ARENA_MAX of malloc.h
_MMAP_THRESHOLD: Final = -3
_ARENA_MAX: Final = -8


def trim() -> None:
    """Return free pages to the system. Takes a few milliseconds, during which other threads run. Thread-safe."""
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(0)


class Trimmer(Background):
    """Returns free pages to the system every `TRIM_SECONDS`, in a process that only runs a node.

    A snapshot leaves large gaps in the arenas. glibc then places even large blocks in those gaps instead of mapping
    them, and keeps the pages when the blocks are freed. On its own, glibc only returns the free space at the end of an
    arena.
    """

    def __init__(self) -> None:
        super().__init__("trim", first_pause=TRIM_SECONDS)

    def _step(self) -> float:
        trim()
        return TRIM_SECONDS


@contextmanager
def rare_collections() -> Iterator[None]:
    """Run the garbage collector only once per `COLLECT` new objects during the block, and freeze the existing objects.

    This is for a process that only runs a node. Greylist checks create no cycles, and searching for cycles every 700
    objects cost 1.7 of the 5.7 us that a caller spends on a check.
    """
    before = gc.get_threshold()
    gc.collect()
    gc.freeze()
    gc.set_threshold(COLLECT, 20, 20)
    try:
        yield
    finally:
        gc.set_threshold(*before)
        gc.unfreeze()


def lean() -> None:
    """Configure glibc to return freed memory to the system automatically.

    A process that only runs a node calls this before starting any threads. Other processes can set MALLOC_ARENA_MAX and
    MALLOC_MMAP_THRESHOLD_ in their environment (mallopt(3)).

    All threads then share two arenas instead of up to eight per core, and large blocks are mapped instead of growing an
    arena. By default, glibc raises its mmap threshold after the first large block and then keeps such blocks in arenas,
    where any later allocation pins them.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_ARENA_MAX, 2)
        mallopt(_MMAP_THRESHOLD, LARGE_BYTES)
        mallopt(_TRIM_THRESHOLD, SPARE_BYTES)
