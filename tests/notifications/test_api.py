"""The notifications' API, including redelivery after a consumer's crash."""

import asyncio
import threading
from collections.abc import Iterator
from itertools import islice
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal.waiting.cursors import FellBehind
from raftcluster.notifications import machine as notifications_machine
from raftcluster.notifications.api import Notifications
from raftcluster.notifications.machine import NotificationsMachine, read_cursor
from tests.support.builders import make_notifications
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([NotificationsMachine()])


@pytest.fixture
def api(host: LocalHost) -> Iterator[Notifications]:
    api = make_notifications(host)
    yield api
    backend_of(api).close()


def test_published_notification_is_listed_until_acknowledged_or_expired(api: Notifications, host: LocalHost) -> None:
    assert api.publish("error", "the update failed", key="update", payload={"code": 7}) == 1
    assert api.publish("error", "the update failed", key="update") == 1
    assert api.publish("info", "done", ttl=60) == api.last() == 2
    assert [(each.text, each.repeats, each.payload) for each in api.list()] == [
        ("the update failed", 1, {"code": 7}),
        ("done", 0, None),
    ]
    assert api.acknowledge(1, author="anna")
    assert not api.acknowledge(1, author="bob")
    assert [each.position for each in api.list()] == [2]
    assert [each.acknowledged and each.acknowledged[0] for each in api.list(acknowledged=True)] == ["anna", None]
    host.now += 60_000
    assert api.list() == []
    with pytest.raises(Rejected):
        api.acknowledge(2)


def test_consumer_resumes_from_its_saved_cursor(api: Notifications) -> None:
    for number in range(5):
        api.publish("info", str(number))
    with api.subscribe("pager") as first:
        assert [each.text for each in islice(first, 3)] == ["0", "1", "2"]
    with api.subscribe("pager") as second:
        assert [each.text for each in islice(second, 3)] == ["2", "3", "4"], "the last one was not said to be handled"
    assert [each.text for each in islice(api.subscribe(since=3), 2)] == ["3", "4"]
    api.seek("pager", 1)
    assert next(api.subscribe("pager")).text == "1"
    assert api.forget("pager")
    assert not api.forget("pager")
    assert next(api.subscribe("pager")).text == "0"


def test_a_subscription_pauses_without_a_quorum(api: Notifications, host: LocalHost) -> None:
    for number in range(3):
        api.publish("info", str(number))
    subscription, got = api.subscribe("pager"), list[str]()
    assert next(subscription).text == "0"
    host.failure = Unavailable("no quorum")
    proposals = host.proposals
    thread = threading.Thread(target=lambda: got.extend(each.text for each in subscription))
    thread.start()
    eventually(lambda: host.proposals >= proposals + 3, what="it tries to keep its cursor")
    assert got == []
    host.failure = None
    eventually(lambda: got == ["1", "2"], what="it goes on")
    eventually(lambda: host.query("notifications", lambda t, _: read_cursor(t, "pager")) == 3, what="all is handled")
    api.publish("info", "3")
    eventually(lambda: got == ["1", "2", "3"], what="it is woken")
    backend_of(api).close()
    thread.join(60)
    assert not thread.is_alive()


def test_lagging_consumer_can_seek_past_dropped_notifications(
    api: Notifications, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications_machine, "NOTIFICATIONS", 2)
    api.seek("pager", 0)
    for number in range(5):
        api.publish("info", str(number))
    with pytest.raises(FellBehind, match="after position 0 were dropped"):
        next(api.subscribe("pager"))
    assert [each.text for each in api.list()] == ["3", "4"]
    assert next(api.subscribe("new")).text == "3"
    api.seek("pager", 3)
    assert next(api.subscribe("pager")).text == "3"


@pytest.mark.slow
@given(count=st.integers(1, 40), batch=st.integers(1, 7), crashes=st.lists(st.integers(1, 12), max_size=4))
def test_at_most_one_batch_is_redelivered_after_a_consumer_crash(count: int, batch: int, crashes: list[int]) -> None:
    api = make_notifications(LocalHost([NotificationsMachine()]))
    for number in range(count):
        api.publish("info", str(number))
    delivered: list[int] = []
    for taken in crashes:
        part = [
            int(each.text) for each in islice(api.subscribe("c", batch=batch), min(taken, count - len(set(delivered))))
        ]
        assert len(set(part) & set(delivered)) <= batch, "what was handed out before"
        delivered += part
    missing = count - len(set(delivered))
    rest = api.subscribe("c", batch=batch)
    while missing:
        number = int(next(rest).text)
        missing -= number not in delivered
        delivered.append(number)
    assert sorted(set(delivered)) == list(range(count)), "nothing is lost"
    assert len(delivered) - count <= batch * len(crashes)
    if not crashes:
        assert delivered == list(range(count)), "exactly once"


def test_invalid_notifications_are_rejected_before_they_are_proposed(api: Notifications, host: LocalHost) -> None:
    for arguments in (("loud", "x"), ("info", ""), ("info", "\udcff"), ("info", "x" * 2_000)):
        with pytest.raises(Rejected):
            api.publish(*arguments)
    deep: list[object] = []
    for _ in range(100):
        deep = [deep]
    cyclic: list[object] = []
    cyclic += [cyclic, cyclic]
    for payload in (deep, cyclic, 2**70, float("nan"), {1: 2}, object(), "x" * 9_000):
        with pytest.raises(Rejected):
            api.publish("info", "x", payload=payload)
    for ttl in (0.5, -1.0, 1e12, float("inf"), float("nan")):
        with pytest.raises(Rejected):
            api.publish("info", "x", ttl=ttl)
    with pytest.raises(Rejected, match="batch"):
        api.subscribe("x", batch=0)
    assert host.proposals == 0
    for position in (-1, 2**70, "1", True):
        for call in (api.acknowledge, lambda p: api.seek("x", p), lambda p: api.advance("x", p)):
            with pytest.raises(Rejected):
                call(position)  # type: ignore[arg-type]
        with pytest.raises(Rejected):
            api.subscribe(since=position)  # type: ignore[arg-type]
    with pytest.raises(Rejected, match="there is no position 1 yet"):
        next(api.subscribe("x", since=1))
    assert host.proposals == 0


# --- from asyncio


def test_async_subscriber_receives_published_notifications_in_order(api: Notifications) -> None:
    async def work() -> list[str]:
        got = []
        async with api.asubscribe("pager") as subscription:
            publishing = asyncio.create_task(publish())
            async for each in subscription:
                got.append(each.text)
                if len(got) == 30:
                    break
            await publishing
        async for _ in subscription:
            raise AssertionError("a closed subscription yields nothing")
        assert await api.aacknowledge(1, author="anna")
        assert not await api.aacknowledge(1)
        assert [each.position for each in await api.alist(after=28)] == [29, 30]
        return got

    async def publish() -> None:
        for number in range(30):
            assert await api.apublish("info", str(number), key=f"k{number}") == number + 1

    assert asyncio.run(work()) == [str(number) for number in range(30)]
    assert api.cursor("pager") == 29, "the last one was not said to be handled"
    assert next(api.subscribe("pager")).text == "29"
    with pytest.raises(Rejected):
        asyncio.run(api.apublish("loud", "x"))


@pytest.mark.slow
@given(count=st.integers(1, 25), batch=st.integers(1, 5), cancelled=st.lists(st.integers(0, 24), max_size=6))
def test_cancelled_read_neither_loses_nor_repeats_notifications(count: int, batch: int, cancelled: list[int]) -> None:
    api = make_notifications(LocalHost([NotificationsMachine()]))
    for number in range(count):
        api.publish("info", str(number))

    async def work() -> list[str]:
        got: list[str] = []
        async with api.asubscribe("pager", batch=batch) as subscription:
            while len(got) < count:
                step = asyncio.ensure_future(anext(subscription))
                if len(got) in cancelled:
                    cancelled.remove(len(got))
                    await asyncio.sleep(0)  # it has begun
                    if step.cancel():
                        with pytest.raises(asyncio.CancelledError):
                            await step
                        continue
                got.append((await step).text)
        return got

    assert asyncio.run(work()) == [str(number) for number in range(count)]


def test_an_asynchronous_subscription_waits_for_a_quorum(api: Notifications, host: LocalHost) -> None:
    for number in range(3):
        api.publish("info", str(number))

    async def work() -> None:
        async with api.asubscribe("pager") as subscription:
            assert (await anext(subscription)).text == "0"
            host.failure, proposals = Unavailable("no quorum"), host.proposals
            step = asyncio.ensure_future(anext(subscription))
            await asyncio.to_thread(
                eventually, lambda: host.proposals >= proposals + 3, 20.0, "it tries to keep its cursor"
            )
            assert not step.done()
            host.failure = None
            assert (await step).text == "1"

    asyncio.run(work())


def test_subscribing_from_a_future_position_is_rejected(api: Notifications) -> None:
    """Notifications before that position would be missed."""
    api.publish("info", "0")
    assert api.subscribe(since=1) is not None
    with pytest.raises(Rejected, match="there is no position 2 yet"):
        next(api.subscribe(since=2))


def test_subscription_on_a_lagging_node_waits_for_a_quorum(api: Notifications, host: LocalHost) -> None:
    asked, query = threading.Event(), host.query

    def recording_query(*arguments: Any, **more: Any) -> Any:
        if more.get("consistency") == "linearizable":
            asked.set()
        return query(*arguments, **more)

    host.query = recording_query  # type: ignore[method-assign]
    host.failure = Unavailable("no quorum")
    got: list[str] = []
    thread = threading.Thread(target=lambda: got.extend(each.text for each in api.subscribe(since=2)))
    thread.start()
    assert asked.wait(60)
    assert thread.is_alive()
    assert got == []
    host.entry("notifications", [["publish", "info", str(n), "", None, 60_000, "mx1"] for n in range(4)])
    host.failure = None
    eventually(lambda: got == ["2", "3"], what="what comes after the position")
    backend_of(api).close()
    thread.join(60)
    assert not thread.is_alive()
