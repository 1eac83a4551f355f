"""Measures how long an unrelated read takes while many tasks of the same event loop wait for a lease and a queue.

    python -m benchmarks.waiting [--tasks 1000] [--rounds 3] [--batch 20]

Three nodes run in three processes. The tasks run in the process of one node, and then in a worker of another. In each
round they first wait, and are then all served, while the third node puts the jobs as fast as it can. Meanwhile one
more task reads a row of another object again and again, with a quorum.

A read counts from the moment at which it was due, so a loop that is held up counts, too. On a busy machine, look
at the processor time, which is what this process has used during one read. The exit code is 1 if a read
has missed the target.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import socket
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster import Node, Roster, Service, Worker
from raftcluster.events.system_log import SystemLog
from raftcluster.objects import Dict, Queue

TARGET_SECONDS: Final = 0.05
READ_PAUSE_SECONDS: Final = 0.002
SETTLING_SECONDS: Final = 1.0
"""The tasks get this long to take their places in the lines."""
PATIENCE_SECONDS: Final = 300.0
NAMES: Final = ("one", "two", "three")


class Jobs(Queue[int], name="jobs"): ...


class Notes(Dict[str, int], name="notes"): ...


class Cost(NamedTuple):
    """What one read has taken."""

    seconds: float
    processor_seconds: float


def open_service(folder: Path, peers: str, name: str, *, dedicated: bool) -> Service:
    """Return the service of one node, which forms the cluster with the other two."""
    return Service(
        folder / name,
        roster=Roster.read("waiting", peers, folder / "secret", node=name, mail=False),
        machines=[Jobs(), Notes()],
        workers=folder / f"{name}.sock",
        dedicated=dedicated,
        ready_seconds=60,
        outlet=SystemLog(journal=None, syslog=None),
    )


def serve(folder: Path, peers: str, name: str, batch: int, parent: Connection) -> None:
    """Run a node, and put as many jobs as the parent asks for. The node ends when the parent closes the pipe."""
    with open_service(folder, peers, name, dedicated=True) as service:
        parent.send("ready")
        while True:
            try:
                count = parent.recv()
            except EOFError:
                return
            asyncio.run(put_jobs(Jobs(service.node, deadline=PATIENCE_SECONDS), count, batch))


async def put_jobs(jobs: Jobs, count: int, batch: int) -> None:
    """Put `count` jobs, `batch` of them at once."""
    for first in range(0, count, batch):
        await asyncio.gather(*map(jobs.put.acall, range(count)[first : first + batch]))


async def keep_reading(notes: Notes, costs: list[Cost]) -> None:
    """Read until the task is cancelled, and append the cost of each read to `costs`."""
    while True:
        due = time.monotonic() + READ_PAUSE_SECONDS
        used = time.process_time()
        await asyncio.sleep(READ_PAUSE_SECONDS)
        await notes.aget("unrelated")
        costs.append(Cost(time.monotonic() - due, time.process_time() - used))


async def measure(host: Node | Worker, producer: Connection, tasks: int) -> list[Cost]:
    """Serve `tasks` waiters for a lease and as many for a job. Return the costs of the reads in that time."""
    jobs = Jobs(host, deadline=PATIENCE_SECONDS)

    async def lock() -> None:
        async with host.lease("lock", wait=PATIENCE_SECONDS):
            pass

    async def take() -> None:
        delivery = await jobs.aget(PATIENCE_SECONDS, lifetime=PATIENCE_SECONDS)
        if delivery is None:
            raise TimeoutError("a task has got no job")
        await jobs.acknowledge.acall(delivery.id)

    costs: list[Cost] = []
    async with host.lease("lock", wait=PATIENCE_SECONDS):
        served = asyncio.gather(*(waiter() for waiter in (lock, take) for _ in range(tasks)))
        await asyncio.sleep(SETTLING_SECONDS)
        reader = asyncio.create_task(keep_reading(Notes(host, deadline=PATIENCE_SECONDS), costs))
        producer.send(tasks)
    await served
    reader.cancel()
    return costs


def report(place: str, host: Node | Worker, producer: Connection, tasks: int) -> float:
    """Measure one round and print its line. Return the seconds of the slowest read."""
    began = time.monotonic()
    costs = asyncio.run(measure(host, producer, tasks))
    seconds = time.monotonic() - began - SETTLING_SECONDS
    durations = [each.seconds for each in costs]
    print(
        f"{place:6}  {tasks} + {tasks} tasks served in {seconds:4.1f} s;  {len(durations):4} reads:"
        f"  median {statistics.median(durations) * 1000:5.1f} ms,  slowest {max(durations) * 1000:5.1f} ms,"
        f"  most processor time {max(each.processor_seconds for each in costs) * 1000:5.1f} ms",
        flush=True,
    )
    return max(durations)


def free_peers() -> str:
    """Return the list of the three nodes, each with a port of the loopback address that is free now."""
    with ExitStack() as stack:
        listeners = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in NAMES}
        return ",".join(f"{name}=127.0.0.1:{each.getsockname()[1]}" for name, each in listeners.items())


def main() -> int:
    """Run the measurement, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=1000, help="this many wait for the lease, and as many for a job")
    parser.add_argument("--rounds", type=int, default=3, help="the rounds in the node, and as many in the worker")
    parser.add_argument("--batch", type=int, default=20, help="this many jobs are put at once")
    options = parser.parse_args()
    own_name, workers_name, producers_name = NAMES
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(os.urandom(32).hex())
        peers = free_peers()
        context = multiprocessing.get_context("spawn")
        pipes = {}
        for name in (workers_name, producers_name):
            pipe, childs_end = context.Pipe()
            child = context.Process(target=serve, args=(folder, peers, name, options.batch, childs_end))
            child.start()
            childs_end.close()
            stack.callback(child.join)
            pipes[name] = stack.enter_context(pipe)
        node = stack.enter_context(open_service(folder, peers, own_name, dedicated=False)).node
        for pipe in pipes.values():
            pipe.recv()
        worker = stack.enter_context(Worker(folder / f"{workers_name}.sock"))
        hosts: dict[str, Node | Worker] = {"node": node, "worker": worker}
        slowest = max(
            report(place, host, pipes[producers_name], options.tasks)
            for place, host in hosts.items()
            for _ in range(options.rounds)
        )
    print(f"The slowest read took {slowest * 1000:.0f} ms; the target is below {TARGET_SECONDS * 1000:.0f} ms.")
    return int(slowest >= TARGET_SECONDS)


if __name__ == "__main__":
    sys.exit(main())
