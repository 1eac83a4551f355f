"""Blocks a server's event loop, so that its clients get no answers."""

from __future__ import annotations

import threading
from contextlib import contextmanager


@contextmanager
def paused(server):
    meeting = threading.Barrier(2)

    def stand_still():
        meeting.wait()
        meeting.wait()

    server._thread.loop.call_soon_threadsafe(stand_still)
    meeting.wait()
    try:
        yield
    finally:
        meeting.wait()
