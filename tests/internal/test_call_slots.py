"""Any number of tasks may read at once: all get through, or all fail soon."""

import asyncio
import gc
import weakref
from types import SimpleNamespace

from raftcluster.errors import Unavailable
from raftcluster.internal.waiting import call_slots
from raftcluster.internal.waiting.call_slots import CALLS_AT_ONCE, CallSlots


def test_queued_reads_do_not_time_out_while_the_queue_makes_progress(monkeypatch) -> None:
    finished = []
    monkeypatch.setattr(call_slots, "time", SimpleNamespace(monotonic=lambda: 10 * len(finished)))
    slots = CallSlots()
    under_way: set[int] = set()

    async def read(number: int) -> int:
        async with slots.take(is_local=False, deadline=60):
            under_way.add(number)
            await asyncio.sleep(0)
            count = len(under_way)
            under_way.remove(number)
            finished.append(number)
            return count

    async def work() -> list[int]:
        return await asyncio.gather(*map(read, range(10 * CALLS_AT_ONCE)))

    assert max(asyncio.run(work())) == CALLS_AT_ONCE


def test_finished_waits_are_freed_without_the_garbage_collector() -> None:
    slots = CallSlots()

    async def work() -> weakref.ref[object]:
        async def read() -> None:
            async with slots.take(is_local=True, deadline=60):
                await asyncio.sleep(0)

        queue = slots.of_kind(True)
        await asyncio.gather(*(read() for _ in range(2 * CALLS_AT_ONCE)))
        return weakref.ref(queue)

    gc.disable()
    try:
        assert asyncio.run(work())() is None
    finally:
        gc.enable()


def test_reads_waiting_for_a_quorum_do_not_block_local_reads() -> None:
    slots = CallSlots()
    sent: list[int] = []

    async def work() -> list[BaseException | None]:
        has_read_locally = asyncio.Event()

        async def read(number: int) -> None:
            async with slots.take(is_local=False, deadline=0):
                sent.append(number)
                await has_read_locally.wait()
                raise Unavailable("no leader is known")

        reads = asyncio.gather(*map(read, range(10 * CALLS_AT_ONCE)), return_exceptions=True)
        await asyncio.sleep(0)
        async with slots.take(is_local=True, deadline=0):
            has_read_locally.set()
        return await reads

    assert {type(each) for each in asyncio.run(work())} == {Unavailable}
    assert len(sent) == CALLS_AT_ONCE
