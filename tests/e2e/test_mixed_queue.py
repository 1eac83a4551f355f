"""The queue's delays and dead letters, while real processes of release 0.2 are upgraded one by one.

The test's own process is a worker of this version.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftcluster import DataVersion, Rejected, Worker
from raftcluster.objects import Delivery
from raftcluster.server.api import RemoteProposer
from tests.e2e.member_process import Process, launch, socket_of, upgrade
from tests.released import releases
from tests.released.member import SECONDS
from tests.released.objects import YEAR, Jobs
from tests.released.own_names import Chores
from tests.support.helpers import eventually


def refusal(call: Callable[[], object]) -> str:
    """Make the call, and return the code and the text of its rejection, or an empty text if it succeeds."""
    try:
        call()
    except Rejected as error:
        return f"{error.code}: {error.message}"
    return ""


async def cancel_a_served_task(jobs: Jobs) -> None:
    task = asyncio.create_task(jobs.aget(lifetime=YEAR))
    taken = asyncio.Event()
    submit = RemoteProposer.submit

    def cancel_and_submit(*arguments: Any, **named: Any) -> None:
        if not taken.is_set():
            task.cancel()
            taken.set()
        submit(*arguments, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RemoteProposer, "submit", cancel_and_submit)
        with pytest.raises(asyncio.CancelledError):
            await task


def assert_only_the_released_commands_work(node: Process) -> None:
    """Use the queue at a node while mx2 runs release 0.2. The queue has two items before and afterwards."""
    with Worker(socket_of(node), timeout=SECONDS) as worker:
        jobs = Jobs(worker, deadline=SECONDS)
        eventually(lambda: "mx2 must have it first" in refusal(jobs.clear), SECONDS)
        new_commands = [partial(jobs.schedule, "new"), partial(jobs.fail, 1, 1), partial(jobs.retry, 1)]
        for call in (*new_commands, partial(jobs.give_back, 1, 1), partial(jobs.discard, 1), jobs.clear):
            assert refusal(call).startswith("not-enabled: ")
        number = jobs.put("mixed", priority=-1)
        assert len(jobs) == 3
        assert asyncio.run(jobs.alen()) == 3
        assert refusal(partial(jobs.put, "more", bound=3)) == "queue-full: jobs has 3 items"
        asyncio.run(cancel_a_served_task(jobs))
        assert jobs.get(wait=SECONDS) == Delivery("mixed", number, 2)
        assert jobs.acknowledge(number)


@pytest.mark.nightly
def test_dead_lettering_is_unavailable_until_all_members_are_upgraded(
    nodes: list[Process],
    tmp_path: Path,
    installed: Callable[[str], Path],
) -> None:
    released = installed("0.2.0")
    mx1, mx2, _ = nodes
    launch(mx1, released)
    mx1.do("init")
    mx1.do("open")
    launch(mx2, released)
    mx2.do("join", mx1.port, mx1.do("call", "members.invite", mx2.name))
    mx2.do("open")
    mx2.wait_for_voters(2)
    old_worker = Process(tmp_path / "worker", 0)
    nodes.append(old_worker)
    launch(old_worker, released)
    at_mx1 = partial(old_worker.do, "call_object", socket_of(mx1))

    at_mx1("jobs", "put", "taken")
    at_mx1("jobs", "put", "ready")
    at_mx1("jobs", "take", YEAR)
    assert at_mx1("chores", "schedule", "Sweep") == 1
    assert at_mx1("chores", "clear", 1) == 1

    upgrade(mx1)
    for node in (mx1, mx2):
        assert_only_the_released_commands_work(node)
    assert at_mx1("chores", "retry", "dust") == 2
    assert at_mx1("chores", "clear", 1) == 2
    mx1.do("verify")

    upgrade(mx2, releases.features("0.2.0"))  # Then only the new commands prevent the downgrade below.
    with Worker(socket_of(mx2), timeout=SECONDS) as worker:
        jobs = Jobs(worker, deadline=SECONDS)
        eventually(lambda: not refusal(partial(jobs.retry, 1)), SECONDS)
        assert jobs.count_ready() == 1
        assert jobs.fail(1, 1, delay=YEAR)
        number = jobs.schedule("deadly", max_attempts=1, priority=-1)
        assert at_mx1("jobs", "take", 0) == str(Delivery("deadly", number, 1))
        assert at_mx1("jobs", "get", SECONDS, YEAR) == str(Delivery("ready", 2, 1))
        assert at_mx1("jobs", "take") is None
        assert [letter.item for letter in jobs.dead_letters()] == ["deadly"]
        assert len(jobs) == 2
        assert at_mx1("jobs", "__len__") == 3
        chores = Chores(worker, deadline=SECONDS)
        assert chores.schedule("Mop") == 3
        assert chores.count_ready() == 3
    assert at_mx1("chores", "clear", 1) == 3
    mx2.do("verify")

    mx2.stop()
    launch(mx2, released)
    code, text, _ = mx2.ask("open")["error"]
    assert code == DataVersion.code
    assert text.endswith("this program lacks it")
