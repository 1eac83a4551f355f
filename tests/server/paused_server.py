"""Blocks a server's event loop, so that its clients get no answers."""

import threading
from contextlib import contextmanager


@contextmanager
def paused(server):
    barrier = threading.Barrier(2)

    def block_loop():
        barrier.wait()
        barrier.wait()

    server._thread.loop.call_soon_threadsafe(block_loop)
    barrier.wait()
    try:
        yield
    finally:
        barrier.wait()
