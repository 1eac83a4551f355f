"""An exception in a call on another thread reaches only the caller that waits for it."""

import asyncio
import sys

import pytest

from raftcluster.internal.concurrency.reading import Reading


def test_an_exit_on_the_thread_does_not_end_the_event_loop():
    async def read():
        return await asyncio.create_task(Reading(sys.exit, 0).get())

    with pytest.raises(RuntimeError, match="SystemExit"):
        asyncio.run(read())
