"""An answer on which a `once` block has gone on stays the same in a retry. An error that has ended it need not."""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import Context
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import Node, RaftclusterError, Refusal, Rejected, TryAgain, Unavailable, Worker, once
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import STRICT_GUARANTEES
from raftcluster.objects import Queue, QueueFull, RateExceeded, Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

Host = Node | Worker


class NoDisk(Refusal):
    code = "no-disk"


class Unwanted(Rejected):
    code = "unwanted"


PASSING = [QueueFull.code, RateExceeded.code, NoDisk.code, TryAgain.code]
ERRORS = {each.code: each for each in (QueueFull, RateExceeded, NoDisk, TryAgain, Unwanted)}


class Doors(Replicated, name="doors"):
    """Each door either counts a visit, or raises the error that it was given."""

    errors = (QueueFull, RateExceeded, NoDisk, Unwanted)
    codes = Table(str)
    visits = Table(int)

    @command
    def answer_with(self, door: str, code: str) -> None:
        self.codes[door] = code

    @command
    def enter(self, door: str) -> int:
        if error := ERRORS.get(self.codes.get(door, "open")):
            raise error("not now")
        self.visits[door] = self.visits.get(door, 0) + 1
        return self.visits[door]


class Jobs(Queue[str], name="jobs"): ...


def doors(host: Host) -> Doors:
    return Doors(host, deadline=PATIENCE_SECONDS)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Doors, Jobs) as running:
        yield running


@pytest.fixture(scope="module")
def absent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    """A worker whose node is down."""
    with Worker(Path(tmp_path_factory.mktemp("absent"), "socket"), patience=0) as worker:
        yield worker


@pytest.fixture(params=["node", "worker"])
def host(request: pytest.FixtureRequest, cluster: Cluster) -> Host:
    return cluster[0] if request.param == "node" else cluster.worker(0)


@pytest.fixture
def name() -> str:
    return os.urandom(8).hex()


def in_nested_block(host: Host, door: str) -> None:
    with once(f"nested {door}"):
        doors(host).enter(door)


def with_own_id(host: Host, door: str) -> None:
    request_id = bytes.fromhex(door[:16]) + len(door).to_bytes(8)
    host.propose("doors", ["enter", {"door": door}], id=request_id, deadline=PATIENCE_SECONDS)


def in_gather(host: Host, door: str) -> None:
    async def enter() -> None:
        await asyncio.gather(doors(host).enter.acall(door))

    asyncio.run(enter())


OWN_CALLS: list[Callable[[Host, str], Any]] = [
    lambda host, door: doors(host).enter(door),
    lambda host, door: host.propose("doors", ["enter", {"door": door}], deadline=PATIENCE_SECONDS),
    in_gather,
]
SEPARATE_CALLS: list[Callable[[Host, str], Any]] = [in_nested_block, with_own_id]


class Attempt(NamedTuple):
    answers: list[str]
    """For each step, what its door answers if the call is executed. "down" means that the call reaches no node."""
    is_at_worker: bool


STEPS = 4
ATTEMPTS = st.builds(
    Attempt,
    st.lists(st.sampled_from(["open", "open", "down", *ERRORS]), min_size=STEPS, max_size=STEPS),
    st.booleans(),
)


@st.composite
def blocks(draw: st.DrawFn) -> list[Callable[[Host, str], Any]]:
    """Draw how each step makes its call. Separate pieces of work do not follow each other, since they are unrelated."""
    steps = [draw(st.sampled_from(OWN_CALLS)) for _ in range(STEPS)]
    if draw(st.booleans()):
        steps[draw(st.integers(0, STEPS - 1))] = draw(st.sampled_from(SEPARATE_CALLS))
    return steps


def answer_to(step: Callable[[Host, str], Any], host: Host, door: str) -> str:
    try:
        step(host, door)
    except Unavailable:
        return TryAgain.code
    except RaftclusterError as error:
        return error.code
    return "open"


@settings(max_examples=40)
@given(blocks(), st.lists(ATTEMPTS, min_size=3, max_size=3))
def test_retry_gets_every_answer_on_which_the_block_has_gone_on(
    cluster: Cluster, absent: Worker, steps: list[Callable[[Host, str], Any]], attempts: list[Attempt]
) -> None:
    """The block's next door depends on all answers so far. Its first attempt is cut off after each step in turn."""
    for cut in range(1, STEPS + 1):
        work = os.urandom(8).hex()
        settled: dict[str, str] = {}
        tried: set[str] = set()
        for attempt, length in zip(attempts, (cut, STEPS, STEPS), strict=True):
            host = cluster.worker(0) if attempt.is_at_worker else cluster[0]
            # The model: an answer is settled unless it is passing, and no later call has reached the cluster.
            expected: list[tuple[str, str, bool]] = []
            door = work
            for number, answer in enumerate(attempt.answers[:length]):
                is_down = answer == "down" and door not in tried
                answer = TryAgain.code if is_down else "open" if answer == "down" else answer
                doors(host).answer_with(door, answer)
                expected.append((door, settled.get(door, answer), is_down))
                if not is_down:
                    tried.add(door)
                    settled |= {each: seen for each, seen, _ in expected[: None if answer not in PASSING else -1]}
                    tried |= settled.keys()
                door += str(["open", *ERRORS].index(expected[number][1]))

            with once(work):
                for step, (door, answer, is_down) in zip(steps, expected, strict=False):
                    assert answer_to(step, absent if is_down else host, door) == answer
        visits = {door: doors(cluster[0]).visits.get(door) for door in tried}
        assert visits == {door: 1 if settled.get(door) == "open" else None for door in tried}


@pytest.mark.parametrize("code", PASSING)
def test_block_that_a_passing_error_has_ended_can_be_tried_later(host: Host, name: str, code: str) -> None:
    def work() -> None:
        with once(name), host.lease(name, seconds=60):
            doors(host).enter(f"first {name}")
            doors(host).enter(name)

    doors(host).answer_with(name, code)
    with pytest.raises(ERRORS[code]):
        work()
    doors(host).answer_with(name, "open")
    work()
    assert [doors(host).visits[each] for each in (f"first {name}", name)] == [1, 1]


def test_refused_calls_of_a_gather_can_be_tried_later(host: Host, name: str) -> None:
    names = [f"{name} {number}" for number in range(200)]

    async def enter_all() -> list[Any]:
        with once(name):
            return await asyncio.gather(*map(doors(host).enter.acall, names), return_exceptions=True)

    doors(host).answer_with(names[0], QueueFull.code)
    assert isinstance(asyncio.run(enter_all())[0], QueueFull)
    doors(host).answer_with(names[0], "open")
    assert asyncio.run(enter_all()) == [1] * len(names)


def test_nested_blocks_are_retried_independently(host: Host, name: str) -> None:
    doors(host).answer_with(name, QueueFull.code)
    with once(name):
        with pytest.raises(QueueFull):
            in_nested_block(host, name)
        in_nested_block(host, f"other {name}")
    doors(host).answer_with(name, "open")
    with once(name):
        in_nested_block(host, name)
    assert doors(host).visits[name] == 1


def fill_batch(host: Host, name: str) -> None:
    batch = doors(host).enter.batch()
    batch.add(f"fallback {name}")
    batch.call()


@pytest.mark.parametrize(
    "fall_back",
    [
        fill_batch,
        lambda host, name: host.config.set(name, 1),
        lambda host, name: asyncio.run(host.config.aset(name, 1)),
    ],
    ids=["batch", "set", "aset"],
)
def test_any_change_makes_the_error_before_it_final(
    host: Host, name: str, fall_back: Callable[[Host, str], object]
) -> None:
    for code in (QueueFull.code, "open"):
        doors(host).answer_with(name, code)
        with once(name):
            with pytest.raises(QueueFull):
                doors(host).enter(name)
            fall_back(host, name)


@pytest.mark.parametrize(
    "change",
    [
        fill_batch,
        lambda host, name: host.config.set(name, 1),
        lambda host, name: asyncio.run(host.config.aset(name, 1)),
    ],
    ids=["batch", "set", "aset"],
)
def test_change_that_reached_no_node_is_not_applied_after_its_fallback(
    host: Host, absent: Worker, name: str, change: Callable[[Host, str], object]
) -> None:
    for first_choice in (absent, host):
        with once(name):
            with pytest.raises(Unavailable):
                change(first_choice, name)
            assert doors(host).enter(name) == 1


def test_retry_gets_the_rejection_of_a_call_that_was_never_sent(host: Host, name: str) -> None:
    for _ in range(2):
        with once(name):
            with pytest.raises(Rejected, match="exceed the limit"):
                doors(host).enter("x" * 300_000)
            assert doors(host).enter(name) == 1


def test_loop_may_meet_a_limit_any_number_of_times(host: Host, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OPERATION_BYTES", 1_000)
    doors(host).answer_with(name, RateExceeded.code)
    with once(name):
        for _ in range(100):
            with pytest.raises(RateExceeded):
                doors(host).enter(name)


def test_block_may_go_on_after_more_errors_than_a_command_could_name(host: Host, absent: Worker, name: str) -> None:
    offline = doors(absent)
    with once(name):
        for _ in range(limits.OPERATION_BYTES // 16):
            with suppress(Unavailable):
                offline.enter(name)
        assert doors(host).enter(name) == 1


@pytest.mark.parametrize(
    "get",
    [lambda jobs: jobs.get(wait=0), lambda jobs: asyncio.run(jobs.aget(wait=0))],
    ids=["get", "aget"],
)
@pytest.mark.parametrize("goes_on", [True, False])
def test_wait_for_an_item_times_out_again_only_if_the_block_has_gone_on(
    host: Host, name: str, get: Callable[[Jobs], object], goes_on: bool
) -> None:
    jobs = Jobs(host, deadline=PATIENCE_SECONDS)
    jobs.clear()
    with once(name):
        assert get(jobs) is None
        if goes_on:
            doors(host).enter(name)
    jobs.put("late")
    with once(name):
        assert (get(jobs) is None) == goes_on
        assert doors(host).enter(name) == 1
    assert jobs.is_ready() == goes_on


def test_fallback_is_refused_if_another_attempt_has_applied_the_first_choice(host: Host, name: str) -> None:
    def other_attempt() -> None:
        doors(host).answer_with(name, "open")
        with once(name):
            doors(host).enter(name)

    doors(host).answer_with(name, QueueFull.code)
    with once(name):
        with pytest.raises(QueueFull):
            doors(host).enter(name)
        Context().run(other_attempt)
        with pytest.raises(TryAgain, match="another attempt has applied"):
            doors(host).enter(f"fallback {name}")
    with once(name):
        assert doors(host).enter(name) == 1
        host.config.set(name, "the id of the refused fallback is free")
    assert f"fallback {name}" not in doors(host).visits


def test_fallback_is_refused_if_an_outage_hides_that_the_first_choice_is_applied(
    host: Host, absent: Worker, name: str
) -> None:
    with once(name):
        doors(host).enter(name)
    with once(name):
        with suppress(Unavailable):
            doors(absent).enter(name)
        with pytest.raises(TryAgain, match="another attempt has applied"):
            doors(host).enter(f"fallback {name}")


def test_handled_error_is_final_on_every_node_once_all_are_upgraded(name: str) -> None:
    def enter_or_fall_back(host: Host, work: str) -> None:
        with once(work):
            try:
                doors(host).enter(name)
            except QueueFull:
                assert doors(host).enter(work) == 1

    with older_version(STRICT_GUARANTEES):
        cluster = Cluster(2, Doors, replay=False)
    with cluster:
        cluster.stop(0)
        cluster.start(0)
        doors(cluster[0]).answer_with(name, QueueFull.code)
        enter_or_fall_back(cluster.worker(0), "before")
        cluster.stop(1)
        cluster.start(1)
        eventually(lambda: STRICT_GUARANTEES in enabled_features(cluster[0]))
        enter_or_fall_back(cluster.worker(0), "after")
        doors(cluster[0]).answer_with(name, "open")
        cluster.stop(1)
        cluster.start(1)
        enter_or_fall_back(cluster[1], "after")
        assert name not in doors(cluster[1]).visits
        assert cluster[0].verify().verdict == "sound"
