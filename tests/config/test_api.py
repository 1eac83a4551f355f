"""The configuration's API on a host of one process."""

import asyncio
import gc
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from raftcluster.config import history
from raftcluster.config import limits as config_limits
from raftcluster.config.api import Config
from raftcluster.config.machine import ConfigMachine
from raftcluster.config.results import ConfigVersion
from raftcluster.config.rules import CyclicValue, Forgotten, NodeLocal, RevisionMismatch, ValueTooLarge
from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.waiting import cursors as stream
from raftcluster.internal.waiting.aio import Iteration
from raftcluster.internal.waiting.cursors import FellBehind
from tests.support.builders import make_config
from tests.support.helpers import eventually
from tests.support.histories import shorten_histories
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([ConfigMachine()])


@pytest.fixture
def config(host: LocalHost) -> Iterator[Config]:
    config = make_config(host, MemoryRows())
    yield config
    backend_of(config).close()


def test_keys_can_be_set_read_listed_and_deleted(host: LocalHost, config: Config) -> None:
    assert config.get("antispam/threshold") is None
    assert config.get("antispam/threshold", 7) == 7
    assert config.set("antispam/threshold", 5, reason="holiday wave", author="admin") == 1
    assert config.get("antispam/threshold", consistency="linearizable") == 5
    entry = config.entry("antispam/threshold")
    assert entry is not None
    assert entry[:6] == ("antispam/threshold", 1, 5, "admin", "holiday wave", host.name)
    assert config.set("antispam/threshold", 6, expect_revision=1) == 2
    with pytest.raises(Rejected) as caught:
        config.set("antispam/threshold", 7, expect_revision=1)
    assert caught.value.code == "revision-mismatch"
    assert config.keys("antispam/") == ["antispam/threshold"]
    assert config.delete("antispam/threshold", expect_revision=2) == 3
    assert config.entry("antispam/threshold") is None
    assert [(each.value, each.deleted) for each in config.history("antispam/threshold")] == [
        (None, True),
        (6, False),
        (5, False),
    ]
    assert config.revision() == 3


@pytest.mark.parametrize(
    "arguments",
    [
        ("A", 1),
        ("local/ui/theme", "dark"),
        ("a", (1, 2)),
        ("a", {1, 2}),
        ("a", object()),
        ("a", 2**64),
        ("a", "\ud800"),
        ("a", ["\ud800"]),
        ("a", "x" * config_limits.CONFIG_VALUE_BYTES),
    ],
)
def test_invalid_changes_are_rejected_before_they_are_proposed(
    host: LocalHost, config: Config, arguments: tuple[Any, Any]
) -> None:
    with pytest.raises(Rejected):
        config.set(*arguments)
    with pytest.raises(Rejected):
        config.set("a", 1, author="\ud800")
    assert host.proposals == 0


def test_cluster_errors_propagate_to_the_caller(host: LocalHost, config: Config) -> None:
    host.failure = Unavailable("no quorum")
    with pytest.raises(Unavailable):
        config.set("a", 1)
    with pytest.raises(Unavailable):
        config.get("a", consistency="linearizable")
    assert config.get("a") is None


def test_keys_are_listed_across_pages(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SCAN_ROWS", 3)
    for number in range(10):
        config.set(f"k/{number}", number)
    assert config.keys("k/") == [f"k/{number}" for number in range(10)]


# --- classes of keys


def test_override_applies_only_to_the_target_node(host: LocalHost, config: Config) -> None:
    config.set("antispam/threshold", 5)
    config.set("antispam/threshold", 9, node=host.name)
    config.set("antispam/threshold", 7, node="mx7")
    assert config.get("antispam/threshold") == 9
    entry, here, there, other = (
        config.entry("antispam/threshold"),
        config.effective("antispam/threshold"),
        config.effective("antispam/threshold", node="mx7"),
        config.effective("antispam/threshold", node="mx8"),
    )
    assert entry
    assert here
    assert there
    assert other
    assert (entry.value, here.value, there.value, other.value) == (5, 9, 7, 5)
    assert here.key == f"nodes/{host.name}/antispam/threshold"
    config.delete("antispam/threshold", node=host.name)
    assert config.get("antispam/threshold") == 5


@pytest.mark.parametrize("key", ["local/ui/theme", "local"])
@pytest.mark.parametrize("node", [None, "mx1"])
def test_node_local_setting_cannot_be_stored_in_the_cluster_config(
    host: LocalHost, config: Config, key: str, node: str | None
) -> None:
    with pytest.raises(NodeLocal, match="belongs to one node, on purpose") as caught:
        config.set(key, 1, node=node)
    assert caught.value.code == "node-local"
    assert host.proposals == 0


@pytest.mark.parametrize("key", ["nodes", "nodes/mx1", "nodes/mx1/nodes/mx2/a", "nodes/mx1/greylist/delay"])
def test_override_with_an_invalid_key_is_rejected(host: LocalHost, config: Config, key: str) -> None:
    with pytest.raises(Rejected):
        config.set(key, 1)
    assert host.proposals == 0


def test_local_values_are_not_replicated(host: LocalHost, config: Config) -> None:
    config.local.set("local/schedule/scan", {"hour": 3})
    assert config.get("local/schedule/scan") == config.local.get("local/schedule/scan") == {"hour": 3}
    assert config.get("local/ui/theme", "dark") == "dark"
    assert config.keys("local/") == ["local/schedule/scan"]
    config.local.delete("local/schedule/scan")
    assert config.keys("local/") == []
    with pytest.raises(Rejected, match="not set on this node"):
        config.local.delete("local/schedule/scan")
    with pytest.raises(Rejected, match="is a cluster-wide key"):
        config.local.set("antispam/threshold", 1)
    with pytest.raises(Rejected, match="cannot be a set"):
        config.local.set("local/a", {1})
    assert (host.proposals, host.index, config.revision()) == (0, 0, 0)


# --- transactions


def test_a_transaction_is_atomic_and_has_one_revision(host: LocalHost, config: Config) -> None:
    assert config.transact([], [("set", "a", 1), ("set", "b", 2), ("set", "c", 3)], author="me", reason="why") == 1
    assert [(each.key, each.revision, each.author, each.reason) for each in config.log()] == [
        (key, 1, "me", "why") for key in "abc"
    ]
    before = host.tables["config"].image()
    for conditions, changes in (
        ([("a", "revision", 2)], [("set", "a", 9)]),
        ([("a", "value", 1), ("b", "value", 3)], [("set", "a", 9)]),
        ([("nothing", "value", None)], [("set", "a", 9)]),
    ):
        with pytest.raises(RevisionMismatch):
            config.transact(conditions, changes)
    refused: list[Any] = [[("set", "a", 9), ("delete", "nothing")], [("set", "a", 9), ("set", "a", 8)], []]
    for changes in refused:
        with pytest.raises(Rejected):
            config.transact([], changes)
    assert host.tables["config"].image() == before
    assert config.transact([("a", "value", 1), ("d", "revision", 0)], [("delete", "a"), ("set", "d", 4)]) == 2
    assert config.keys() == ["b", "c", "d"]


def test_watch_delivers_every_change_in_a_transaction(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "PAGE", 2)
    with config.watch(since=0) as watch:
        for number in range(3):
            config.transact([], [("set", key, number) for key in "abc"])
        seen = [next(watch) for _ in range(9)]
    assert [(change.revision, change.key) for change in seen] == [(n, key) for n in (1, 2, 3) for key in "abc"]


@pytest.mark.parametrize("change", [("set", "a"), ("rename", "a", "b"), ("delete", "a", 1), ("set", "local/a", 1)])
def test_malformed_changes_are_not_proposed(host: LocalHost, config: Config, change: Any) -> None:
    with pytest.raises(Rejected):
        config.transact([], [change])
    assert host.proposals == 0


# --- cyclic and oversized values


def test_set_rejects_cyclic_and_oversized_values(host: LocalHost, config: Config) -> None:
    cyclic: list[Any] = []
    cyclic.append({"again": cyclic})
    shared: list[Any] = []
    for _ in range(24):
        shared = [shared, shared]  # 2 ** 24 items, in 24 lists
    with pytest.raises(CyclicValue):
        config.set("a", cyclic)
    for large in (shared, "x" * config_limits.CONFIG_VALUE_BYTES, [0] * (config_limits.CONFIG_VALUE_ITEMS + 1)):
        with pytest.raises(ValueTooLarge):
            config.set("a", large)
    assert host.proposals == 0
    twice = [1]
    assert config.set("a", [twice, twice]) == 1


# --- past revisions


def test_config_can_be_rolled_back_to_an_earlier_revision(host: LocalHost, config: Config) -> None:
    config.transact([], [("set", "a", 1), ("set", "b/x", True)])
    at = host.now / 1000
    host.now += 60_000
    config.set("a", 2)
    config.delete("b/x")
    config.set("c", "new")
    assert config.revision_at(at - 1) == 0
    assert config.revision_at(at) == config.revision_at(at + 59) == 1
    assert config.revision_at(at + 60) == 4
    assert {key: entry.value for key, entry in config.at(1).items()} == {"a": 1, "b/x": True}
    assert config.at(0) == {}
    assert [(key, before and before.value, after and after.value) for key, before, after in config.diff(1)] == [
        ("a", 1, 2),
        ("b/x", True, None),
        ("c", None, "new"),
    ]
    assert [key for key, *_ in config.diff(1, 2)] == ["a"]
    assert config.rollback(1, "b/", reason="it was right") == 5
    assert config.get("b/x") is True
    assert config.get("a") == 2
    assert config.rollback(1) == 6
    assert {key: entry.value for key, entry in config.at(6).items()} == {"a": 1, "b/x": True}
    assert config.rollback(1) == 0
    assert [(each.revision, each.key, each.deleted) for each in config.log("", limit=3)] == [
        (6, "a", False),
        (6, "c", True),
        (5, "b/x", False),
    ]
    assert [each.revision for each in config.log("a")] == [6, 2, 1]
    assert [each.revision for each in config.log(before=2)] == [1, 1]
    with pytest.raises(Rejected, match="the newest is 6"):
        config.at(7)


def test_diff_distinguishes_true_from_integer_1(config: Config) -> None:
    config.set("a", 1)
    config.set("a", True)
    assert [each.key for each in config.diff(1)] == ["a"]


def test_history_queries_return_results_from_all_pages(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "KEYS", 3)
    monkeypatch.setattr(limits, "SCAN_ROWS", 4)
    for number in range(10):
        config.set(f"k/{number}", number)
    config.set("l", 1)
    assert [entry.value for entry in config.at(11, "k/").values()] == list(range(10))
    assert [each.value for each in config.log("k/", limit=20)] == list(reversed(range(10)))


def test_reading_a_pruned_revision_raises_an_error(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_histories(monkeypatch, 3)
    config.transact([], [("set", "a", 0), ("set", "b", 0)])
    for number in range(1, 6):
        config.set("a", number)
    with pytest.raises(Forgotten, match="a was at revision 2"):
        config.at(2)
    assert config.at(1, "b")["b"].value == 0
    assert config.at(4)["a"].value == 3
    assert [(each.revision, each.key) for each in config.log()] == [(6, "a"), (5, "a"), (4, "a"), (1, "b")]


# --- watches


def test_a_watch_begins_after_the_given_revision(config: Config) -> None:
    config.set("a/x", 1)
    config.set("b", 2)
    with config.watch("a/", since=0) as watch, config.watch() as later:
        config.set("a/x", 3)
        config.delete("a/x")
        seen = [next(watch) for _ in range(3)]
        assert [(change.revision, change.value, change.deleted) for change in seen] == [
            (1, 1, False),
            (3, 3, False),
            (4, None, True),
        ]
        assert next(later).revision == 3


def test_closing_a_watch_unblocks_the_iterator(config: Config) -> None:
    watch = config.watch()
    ended = threading.Event()

    def follow() -> None:
        assert list(watch) == []
        ended.set()

    thread = threading.Thread(target=follow)
    thread.start()
    watch.close()
    thread.join(60)
    assert ended.is_set()
    assert list(watch) == []


def test_closing_the_configuration_ends_all_watches(config: Config) -> None:
    watch = config.watch()
    thread = threading.Thread(target=list, args=(watch,))
    thread.start()
    backend_of(config).close()
    thread.join(60)
    assert not thread.is_alive()


def test_watches_deliver_each_change_once_under_concurrent_writes(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PAGE", 7)
    writers, each = 4, 100
    seen: list[list[ConfigVersion]] = [[], [], []]
    followed = [config.watch("w/"), config.watch("w/1/"), config.watch("", since=0)]

    def follow(watch: Iteration[ConfigVersion], changes: list[ConfigVersion]) -> None:
        changes.extend(watch)

    def write(writer: int) -> None:
        for number in range(each):
            config.set(f"w/{writer}/{number % 10}", number)

    readers = [threading.Thread(target=follow, args=pair) for pair in zip(followed, seen, strict=True)]
    threads = [threading.Thread(target=write, args=(writer,)) for writer in range(writers)]
    for thread in readers + threads:
        thread.start()
    for thread in threads:
        thread.join()
    eventually(lambda: [len(changes) for changes in seen] == [400, 100, 400], what="all changes seen")
    backend_of(config).close()
    for thread in readers:
        thread.join(60)
    assert [change.revision for change in seen[0]] == [change.revision for change in seen[2]] == list(range(1, 401))
    assert [change.value for change in seen[1]] == list(range(each))


def test_watch_does_not_poll_while_idle(host: LocalHost, config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    reads = 0
    query = host.query

    def counting(*arguments: Any, **named: Any) -> Any:
        nonlocal reads
        reads += 1
        return query(*arguments, **named)

    watch = config.watch(since=0)
    monkeypatch.setattr(host, "query", counting)
    seen: list[ConfigVersion] = []
    thread = threading.Thread(target=lambda: seen.extend(watch))
    thread.start()
    for number in range(20):
        config.set("a", number)
        eventually(lambda wanted=number + 1: len(seen) == wanted, what="the change seen")  # type: ignore[misc]
    backend_of(config).close()
    thread.join(60)
    assert reads <= 3 * 20 + 2


def test_watch_raises_an_error_if_unread_changes_were_pruned(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_histories(monkeypatch, 5)
    watch = config.watch("a")
    for number in range(20):
        config.set("a", number)
    with pytest.raises(FellBehind, match="since revision 0") as caught:
        next(watch)
    assert caught.value.code == "fell-behind"
    last = config.revision()
    fresh = config.watch("a", since=last)
    config.set("a", 99)
    assert next(fresh).value == 99


def test_unreferenced_watch_is_garbage_collected(config: Config) -> None:
    for _ in range(10):
        config.watch()
    gc.collect()
    assert len(backend_of(config)._followers._known) == 0


def test_asynchronous_watch_delivers_changes_in_order(config: Config) -> None:
    async def follow() -> list[Any]:
        values = []
        async with config.awatch("a/") as watch:
            setter = asyncio.create_task(asyncio.to_thread(lambda: [config.set("a/x", number) for number in range(50)]))
            async for change in watch:
                values.append(change.value)
                if len(values) == 50:
                    break
            await setter
        async for _ in watch:
            raise AssertionError("a closed watch yields nothing")
        return values

    assert asyncio.run(follow()) == list(range(50))


@pytest.mark.parametrize("is_cancelled", [True, False], ids=["one is cancelled", "both go on"])
def test_async_watch_delivers_each_change_once_with_concurrent_readers(
    config: Config, monkeypatch: pytest.MonkeyPatch, is_cancelled: bool
) -> None:
    config.set("a", 1)
    config.set("a", 2)
    aquery = config._host.aquery

    async def answer_late(*arguments: Any, **options: Any) -> Any:
        answer = await aquery(*arguments, **options)
        await asyncio.sleep(0)
        return answer

    async def follow() -> list[int]:
        async with config.awatch(since=0) as watch:
            first = asyncio.ensure_future(anext(watch))
            second = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(0)  # Both have found nothing to take, and read.
            if is_cancelled:
                first.cancel()
                changes = [await second, await anext(watch)]
            else:
                changes = [await first, await second]
            config.set("a", 3)
            return [each.revision for each in [*changes, await anext(watch)]]

    monkeypatch.setattr(config._host, "aquery", answer_late)
    assert asyncio.run(follow()) == [1, 2, 3]


def test_async_watch_can_outlive_its_event_loop(config: Config) -> None:
    async def begin() -> object:
        return config.awatch(since=0)

    watch = asyncio.run(begin())
    assert config.set("a", 1) == 1
    assert watch is not None


def test_diff_of_recent_changes_equals_that_of_all_keys(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    for key, value in [("a", 1), ("ab", 1), ("a/b", 1), ("a", None), ("b", 1), ("ab", 2), ("ab", 1), ("a", 2)]:
        config.delete(key) if value is None else config.set(key, value)
    revisions = range(config.revision() + 1)
    cases = [(first, second, prefix) for first in revisions for second in (*revisions, None) for prefix in ("", "ab")]
    recent = [config.diff(*case) for case in cases]
    monkeypatch.setattr("raftcluster.config.history.RECENT_CHANGES", -1)
    assert recent == [config.diff(*case) for case in cases]
    assert any(recent)
