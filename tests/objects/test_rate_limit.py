"""A `RateLimit` lets no more pass than a call states, and keeps the separate limits of a key apart."""

import math
from contextlib import suppress
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.objects import RateExceeded, RateLimit, command
from raftcluster.testing import Cluster
from tests.objects.hosts import handle
from tests.support.features import enabled_features, older_version
from tests.support.helpers import eventually

pytestmark = pytest.mark.slow

FEATURE = "raftcluster.strict-guarantees"
DAY = 86_400
ROUNDING = 1.04
"""The factor by which a unit may count for longer than its `seconds`, with some room."""

keys = st.sampled_from(["anna", "ben"])
counts = st.integers(0, 12)
limits = st.integers(0, 20)
lengths = st.sampled_from([1, 59, 60, 61, 100, 3600, DAY]) | st.floats(1e-9, DAY)
pauses = st.sampled_from([0, 0, 1, 1000, 59_000, 61_000]) | st.integers(0, 5_000_000)


class Messages(RateLimit, name="messages"):
    @command
    def send(self, user: str, count: int, windows: list[tuple[int, int]]) -> list[int]:
        return [self.take(user, count, limit=limit, seconds=seconds) for seconds, limit in windows]


class Taken(NamedTuple):
    key: str
    count: int
    milliseconds: int
    seconds: float


def still_counting(taken: list[Taken], key: str, now: int, factor: float = 1.0) -> list[Taken]:
    return [each for each in taken if each.key == key and now - each.milliseconds < 1000 * each.seconds * factor]


def total(taken: list[Taken]) -> int:
    return sum(each.count for each in taken)


def passes(messages: Messages, key: str, count: int, limit: int, seconds: float) -> bool:
    with suppress(RateExceeded):
        messages.take(key, count, limit=limit, seconds=seconds)
        return True
    return False


@given(limits, st.lists(st.tuples(pauses, keys, counts, lengths), max_size=40))
def test_limit_holds_whatever_the_seconds(limit, calls):
    (messages, host), taken = handle(Messages), []
    for pause, key, count, seconds in calls:
        host.now += pause
        if passes(messages, key, count, limit, seconds):
            assert total(still_counting(taken, key, host.now)) + count <= limit
            taken.append(Taken(key, count, host.now, seconds))
        else:
            assert total(still_counting(taken, key, host.now - 1, ROUNDING)) + count > limit


@given(st.lists(st.tuples(pauses, keys, counts, limits, lengths), max_size=40))
def test_varying_limit_holds_among_windows_of_similar_length(calls):
    (messages, host), taken = handle(Messages), []
    for pause, key, count, limit, seconds in calls:
        host.now += pause
        if passes(messages, key, count, limit, seconds):
            similar = [each for each in taken if 1 / 1.9 < each.seconds / seconds < 1.9]
            assert total(still_counting(similar, key, host.now)) + count <= limit
            taken.append(Taken(key, count, host.now, seconds))
        else:
            assert total(still_counting(taken, key, host.now - 1, ROUNDING)) + count > limit


@st.composite
def fixed_windows(draw):
    """Draw (seconds, limit) of several windows, and whether one command takes them. Only then may limits be equal."""
    is_one_command = draw(st.booleans())
    seconds = draw(st.lists(st.sampled_from([1, 10, 30, 60, 300, 900, 3600, 7200, DAY]), min_size=1, unique=True))
    size = len(seconds)
    stated = draw(st.lists(st.integers(1, 20), min_size=size, max_size=size, unique=not is_one_command))
    return list(zip(seconds, stated, strict=True)), is_one_command


@given(fixed_windows(), st.lists(st.tuples(pauses, keys, counts), max_size=20))
def test_fixed_windows_of_a_key_count_only_their_own_units(program, calls):
    (messages, host), taken = handle(Messages), []
    windows, is_one_command = program

    def left(key, count, seconds, limit, factor):
        own = [each for each in taken if each.seconds == seconds]
        return limit - count - total(still_counting(own, key, host.now, factor))

    for pause, key, count in calls:
        host.now += pause
        for together in [windows] if is_one_command else [[each] for each in windows]:
            try:
                results = messages.send(key, count, together)
            except RateExceeded:
                assert any(left(key, count, *window, ROUNDING) < 0 for window in together)
                continue
            for result, window in zip(results, together, strict=True):
                assert max(0, left(key, count, *window, ROUNDING)) <= result <= left(key, count, *window, 1.0)
            taken += [Taken(key, count, host.now, seconds) for seconds, _ in together]


def test_limit_until_midnight_works_beside_one_per_minute():
    messages, host = handle(Messages)
    for _ in range(2):
        passed = []
        for seconds in range(DAY, 0, -600):
            with suppress(RateExceeded):
                passed.append(messages.send("anna", 2, [(60, 2), (seconds, 200)]))
            host.advance(600)
        assert passed == [[0, left] for left in range(198, -1, -2)]
        host.advance(DAY / 50)


def test_row_stays_short_while_the_seconds_count_down():
    messages, host = handle(Messages)
    for seconds in range(DAY, DAY - 2000, -1):
        messages.take("anna", limit=10_000, seconds=seconds)
        host.advance(1)
    ((_, row),) = host.stored("messages", "rows")
    assert len(row) < 200
    assert messages.used("anna") == messages.used("anna", DAY - 2000) == 2000


@pytest.mark.parametrize("seconds", [math.ulp(0), 1e-9, 0.0004])
def test_window_shorter_than_the_step_of_the_clock_limits(seconds):
    messages, _ = handle(Messages)
    assert [passes(messages, "anna", 1, 2, seconds) for _ in range(3)] == [True, True, False]


@pytest.mark.usefixtures("real_nodes")
def test_rules_of_3_0_apply_until_the_upgrade_ends_and_their_counts_stay():
    with older_version(FEATURE):
        cluster = Cluster(1, Messages, mail=False, replay=False)
    with cluster:
        messages = Messages(cluster[0])
        assert [messages.take("anna", 10, limit=100, seconds=DAY - each) for each in range(10)] == [90] * 8 + [10] * 2
        assert messages.send("ben", 3, [(3600, 5), (DAY, 100)]) == [2, 97]
        cluster.stop(0)
        cluster.start(0)
        eventually(lambda: FEATURE in enabled_features(cluster[0]))
        messages = Messages(cluster[0])
        assert not passes(messages, "anna", 1, 100, DAY - 5000)
        assert messages.send("ben", 2, [(3600, 5), (DAY, 100)]) == [0, 95]
