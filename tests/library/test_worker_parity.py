"""A worker behaves as its node does, for generated sequences of all calls.

Each sequence runs under `once` at the node of one cluster and at a worker of another, and is then repeated the other
way round. `SEED=100 SCALE=40 ./run test tests/library/test_worker_parity.py` runs 2,000 sequences.
"""

import asyncio
import io
import os
import re
import reprlib
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import pytest

from raftcluster import RaftclusterError, Worker, once
from raftcluster.internal.records import plain
from raftcluster.testing import Cluster
from tests.library.generated_calls import BODY, Jobs, Notes, Runs, Step, edge_steps, parts_of, paths, random_step
from tests.support.helpers import SEED, eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SEEDS = range(SEED, SEED + int(os.environ.get("SCALE", "1")))
SEQUENCES = 50
STEPS = 8
LAST_STEP = Step("runs.add", {"key": "sequences"})
"""This counts twice if the steps before it have drawn another number of ids in the repetition."""
EFFECTS = [
    Step(path, {})
    for path in """config.log config.local.keys greylist.lists.changes greylist.records.acts greylist.settings_history
    notifications.list quarantine.list quarantine.settings""".split()
]
NOT_COVERED = ("config.local", "quarantine.capture", "quarantine.hold", "quarantine.release")
"""The manual says that `once` does not cover these calls."""
OF_ONE_CLUSTER = re.compile(
    r"time|.*_ms|expires|captured|since|until|first_seen|last_seen|seconds_left|digest|rows|progress"
)
"""These fields have times, or hashes over times."""


@contextmanager
def node_and_worker() -> Iterator[tuple[Any, Any]]:
    with Cluster(1, Runs, Notes, Jobs, replay=False) as cluster, Worker(cluster.worker(0).path, timeout=30) as worker:
        cluster[0].quarantine.attach(bytes(32), lambda reference: io.BytesIO(BODY), lambda *_: "250 Ok")
        cluster[0].greylist.configure({"delay": 3600, "text": "Try again later"}, deadline=30)
        yield parts_of(cluster[0]), parts_of(worker)


def comparable(value: Any) -> Any:
    """Return a plain value without the times and ids in which two clusters differ."""
    if isinstance(value, dict):
        return {
            comparable(key): comparable(each) for key, each in value.items() if not OF_ONE_CLUSTER.fullmatch(str(key))
        }
    if isinstance(value, list):
        return list(map(comparable, value))
    if isinstance(value, str):
        return re.sub(r"\b(?!0{8})[0-9a-f][-0-9a-f]{7,35}\b|\d+ (s|min|h)\b( \d+ (s|min)\b)*", "*", value)
    return "a time" if isinstance(value, int) and 1.5e12 < value < 1e13 else value


def wait_for_next_millisecond(greylist: Any) -> None:
    """Let cluster time advance. A retry in the millisecond of its first attempt counts as `new`, and not as `early`."""

    def now() -> int:
        return greylist.explain("192.0.2.1", "a@example.net", "b@example.org")["cluster_time_ms"]

    began = now()
    eventually(lambda: now() > began)


async def outcome_of(step: Step, parts: Any, *, is_awaited: bool) -> Any:
    """Make a call, and return its result or the library's error. Any other error fails the test."""
    if step.path.startswith("greylist.check"):
        wait_for_next_millisecond(parts.greylist)
    method = step.method(parts)
    async_method = step.method(parts, "a") if is_awaited else None
    try:
        result = method(**step.arguments) if async_method is None else await async_method(**step.arguments)
    except RaftclusterError as error:
        return type(error), error.code, comparable(str(error))
    except Exception as error:
        error.add_note(ascii(step))
        raise
    return comparable(plain(result))


def run(steps: list[Step], parts: Any, request: bytes, random: Random) -> list[Any]:
    async def sequence() -> list[Any]:
        with once(request):
            return [await outcome_of(step, parts, is_awaited=random.random() < 0.5) for step in steps]

    return asyncio.run(sequence())


def run_at_both(steps: list[Step], node: Any, worker: Any, request: bytes, random: Random) -> list[Any]:
    at_node = run(steps, node, request, random)
    at_worker = run(steps, worker, request, random)
    for step, expected, found in zip(steps, at_node, at_worker, strict=True):
        assert found == expected, ascii(step)
    return at_node


@pytest.mark.parametrize("seed", SEEDS)
def test_worker_and_node_apis_behave_identically(seed: int) -> None:
    print(f"SEED={seed}")
    random = Random(seed)
    deck = [path for _ in range(SEQUENCES * STEPS // len(paths()) + 1) for path in paths()]
    random.shuffle(deck)
    with node_and_worker() as (first_node, first_worker), node_and_worker() as (second_node, second_worker):
        for _ in range(SEQUENCES):
            steps = [*(random_step(random, deck.pop(), first_node) for _ in range(STEPS)), LAST_STEP]
            request = random.randbytes(16)
            outcomes = run_at_both(steps, first_node, second_worker, request, random)
            effects = run_at_both(EFFECTS, first_node, second_node, request, random)
            repeated = run_at_both(steps, second_node, first_worker, request, random)
            assert repeated[-1] == outcomes[-1], ascii(steps)
            # A call that was refused has changed nothing, and may succeed in the repetition.
            pairs = zip(outcomes, repeated, strict=True)
            is_same_work = not any(isinstance(first, tuple) and first != second for first, second in pairs)
            if is_same_work and not any(step.path.startswith(NOT_COVERED) for step in steps):
                assert run_at_both(EFFECTS, first_node, second_node, request, random) == effects, ascii(steps)


def logged_by_program(node: Any) -> list[Any]:
    node.maillog.write("test", "End")
    eventually(lambda: any(entry.action == "End" for entry in node.maillog.read()))
    return [entry._replace(time=0, sequence=0) for entry in node.maillog.read() if entry.source == "product"]


@pytest.mark.parametrize("is_awaited", [False, True], ids=["blocking", "asyncio"])
def test_worker_and_node_handle_large_and_unusual_values_identically(is_awaited: bool) -> None:
    reads = [
        Step("config.get", {"key": "large/0"}),
        Step("config.history", {"key": "a/b"}),
        *(Step("config.diff", {"first": revision, "prefix": "large/0"}) for revision in range(8)),
        Step("config.keys", {}),
        Step("notifications.list", {}),
    ]
    with node_and_worker() as (node, _), node_and_worker() as (node_of_worker, worker):
        differences = []
        for step in [*edge_steps(node), *reads]:
            expected = asyncio.run(outcome_of(step, node, is_awaited=is_awaited))
            found = asyncio.run(outcome_of(step, worker, is_awaited=is_awaited))
            if found != expected:
                differences.append(f"{step.path} {reprlib.repr(step.arguments)}: {found!a:.200}, not {expected!a:.200}")
        assert not differences, "\n".join(differences)
        assert logged_by_program(node_of_worker) == logged_by_program(node)
