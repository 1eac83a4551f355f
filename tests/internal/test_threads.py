"""An exception in a call on another thread reaches only the caller that waits for it."""

import asyncio
import sys

import pytest

from raftcluster.internal.concurrency.reading import Reading


def test_system_exit_in_a_background_thread_does_not_stop_the_event_loop():
    async def read():
        return await asyncio.create_task(Reading(sys.exit, 0).get())

    with pytest.raises(RuntimeError, match="SystemExit"):
        asyncio.run(read())
