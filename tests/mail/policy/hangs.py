"""Blocks a node's tick thread, so that the policy server gets no verdict from it."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftcluster import Node

UNDECIDED: Final = "DEFER_IF_PERMIT 4.3.0"


@contextmanager
def hanging_tick_thread(node: Node) -> Iterator[None]:
    hangs = threading.Event()
    resume = threading.Event()

    def hang() -> None:
        hangs.set()
        resume.wait()

    node._runtime.post(hang)
    try:
        assert hangs.wait(60)
        yield
    finally:
        resume.set()
