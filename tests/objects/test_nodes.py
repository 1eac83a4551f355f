"""Replicated objects on real nodes and in their workers. The tests share one cluster."""

import asyncio
import enum
import os
import queue
import threading
from datetime import UTC, datetime
from itertools import islice
from uuid import UUID

import pytest

import raftcluster
from raftcluster import Node, Refusal, Rejected, Worker, once
from raftcluster.objects import Change, Dict, NoSuchKey, Replicated, Table, command, read
from raftcluster.objects.catalog import ANNOUNCEMENT, Announcement
from raftcluster.objects.row_format import ROWS
from raftcluster.storage.overlay import TableReader
from raftcluster.testing import Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.slow

PATIENT = 30.0


class Empty(Rejected):
    code = "empty"


class Stock(Replicated, name="stock"):
    errors = (Empty,)
    counts = Table(int, key=str)
    shelves = Table(int, key=tuple[str, int])

    @command
    def add(self, item: str, count: int = 1, ttl: float | None = None) -> int:
        self.counts.set(item, self.counts.get(item, 0) + count, ttl=ttl)
        return self.count(item) if count < 0 else self.counts.get(item, 0)

    @command
    def fill(self, shelf: str, places: int) -> None:
        for place in range(places):
            self.shelves[shelf, place] = place

    @command
    def replace_last(self, shelf: str, removed: int, place: int) -> list[int]:
        for key in list(islice(self.shelves.keys((shelf,), reverse=True), removed)):
            del self.shelves[key]
        self.shelves[shelf, place] = place
        return self.last(shelf, 3)

    @command
    def replace_last_nested(self, shelf: str, removed: int, place: int) -> list[int]:
        return self.replace_last(shelf, removed, place)

    @read
    def last(self, shelf: str, places: int) -> list[int]:
        return list(islice(self.shelves.values((shelf,), reverse=True), places))

    @read
    def count(self, item: str) -> int:
        if self.counts[item] < 0:
            raise Empty(f"too few of {item}", subject=item, remedy="order more")
        return self.counts[item]

    @read
    def mean(self, shelf: str, places: int) -> float:
        return sum(self.shelves[shelf, place] for place in range(places)) / places


class Way(enum.StrEnum):
    IN = "in"
    OUT = "out"


class Moves(Dict[tuple[str, Way, datetime, UUID, bytes], Way], name="moves"): ...


def stock(host):
    return Stock(host, deadline=PATIENT)


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, Stock, Moves) as running:
        yield running


@pytest.fixture(params=["node", "worker"])
def host(request, cluster):
    return cluster[1] if request.param == "node" else cluster.worker(1)


@pytest.fixture
def item(request):
    return request.node.name


def test_read_with_default_consistency_sees_a_write_made_on_another_node(cluster):
    leader = cluster.leader()
    readers = [stock(cluster[(leader + 1) % 3]), stock(cluster.worker((leader + 2) % 3))]
    for number in range(1, 101):
        assert stock(cluster[leader]).add("fresh") == number
        reader = readers[number % 2]
        assert (reader.count("fresh") if number % 4 < 2 else reader.counts["fresh"]) == number


def test_idle_cluster_removes_expired_rows(cluster):
    with stock(cluster[2]).counts.watch() as changes:
        stock(cluster[0]).add("milk", ttl=0.05)
        assert [(each.key, each.is_deleted) for each in (next(changes), next(changes))] == [
            ("milk", False),
            ("milk", True),
        ]
    assert cluster[2].query("stock", lambda tables, _: tables.scan("expiry")) == []


def test_command_that_raises_is_rolled_back(host, item):
    with pytest.raises(Empty) as caught:
        stock(host).add(item, -1)
    assert (caught.value.subject, caught.value.remedy) == (item, "order more")
    with pytest.raises(NoSuchKey):
        stock(host).count(item)
    with pytest.raises(Refusal, match="ZeroDivisionError") as caught:
        stock(host).mean(item, 0)
    assert caught.value.code == "machine-failed"


def test_reads_and_iteration_handle_thousands_of_rows(host, item):
    stock(host).fill(item, 2_000)
    assert stock(host).mean(item, 2_000) == 999.5
    assert list(stock(host).shelves.items((item,))) == [((item, place), place) for place in range(2_000)]


def test_concurrent_async_commands_are_each_applied_once(host, item):
    async def run():
        handle = stock(host)
        async with handle.counts.awatch() as changes:
            results = await asyncio.gather(*(handle.add.acall(item) for _ in range(300)))
            seen = [(await anext(changes)).value for _ in results]
        return sorted(results), seen, await handle.count.acall(item), await handle.counts.aget(item)

    assert asyncio.run(run()) == ([*range(1, 301)], [*range(1, 301)], 300, 300)


def test_retry_is_deduplicated_even_if_it_makes_extra_reads(cluster, item):
    request = os.urandom(16)
    for reads, host in enumerate([cluster.worker(1), cluster.worker(1), cluster.worker(2), cluster[0]]):
        with once(request):
            for _ in range(reads):
                stock(host).counts.get(item)
            assert (stock(host).add(item), stock(host).add(item)) == (1, 2)
    assert stock(cluster[0]).count(item) == 2


def test_application_cannot_propose_an_internal_command(cluster, host):
    false = (".announce", ANNOUNCEMENT.encode(Announcement("x", {1: {"other": "() -> None"}}, {"x": "x"}, 10**9)))
    with pytest.raises(Rejected, match="only a node may send"):
        host.propose("stock", false)
    with pytest.raises(Rejected, match="only a node may send"):
        asyncio.run(host.apropose("stock", false))
    with pytest.raises(Rejected, match="only a node may send"):
        cluster[0].submit("stock", false, print)


def test_worker_commands_and_watches_survive_a_node_restart(cluster, item):
    handle, results, is_restarted = stock(cluster.worker(1)), [], threading.Event()

    def call():
        while not is_restarted.is_set():
            results.append(handle.add(item))

    with handle.counts.watch() as changes:
        caller = threading.Thread(target=call)
        caller.start()
        first = next(changes)
        try:
            cluster.kill(1)
            stock(cluster[0]).add("meanwhile")
            cluster.start(1)
        finally:
            is_restarted.set()
            caller.join()
        results.append(handle.add(item))
        seen = [first, *(next(changes) for _ in results)]
    assert results == [each.value for each in seen if each.key == item] == [*range(1, len(results) + 1)]
    assert [each.number - first.number for each in seen] == [*range(len(seen))]


def test_callback_is_notified_of_leader_changes(cluster, host):
    def fail(name):
        failed.put(name)
        raise ValueError(name)

    names, failed, ended = queue.SimpleQueue(), queue.SimpleQueue(), queue.SimpleQueue()
    before = cluster.leader()
    with host.on_leader(lambda name: names.put((name, host.status()["name"]))), host.on_leader(fail):
        with host.on_leader(ended.put):
            assert ended.get(timeout=PATIENT) == failed.get(timeout=PATIENT) == f"mx{before}"
        assert names.get(timeout=PATIENT) == (f"mx{before}", "mx1")
        after = f"mx{(before + 1) % 3}"
        cluster[0].transfer(after, deadline=PATIENT)
        while names.get(timeout=PATIENT)[0] != after:
            pass
        while failed.get(timeout=PATIENT) != after:
            pass
    assert ended.empty()


def test_worker_reports_no_leader_while_its_node_is_down(cluster):
    names = [""]
    with Worker(cluster.worker(2).path) as worker:
        worker.on_leader(names.append)
        cluster[2].on_leader(lambda name: None)
        eventually(lambda: names[-1])
        cluster.stop(2)
        eventually(lambda: names[-1] is None)
        cluster.start(2)
        eventually(lambda: names[-1] == f"mx{cluster.leader()}")
    assert "raftcluster-leader" not in [each.name for each in threading.enumerate()]


def test_cluster_restored_from_backup_keeps_its_rows_and_accepts_commands(cluster, item, tmp_path):
    class Later(Stock, name="stock"):
        @command
        def drop(self, item: str) -> bool:
            return self.counts.delete(item)

    with stock(cluster[0]).counts.watch() as changes:
        stock(cluster[0]).add(item, 7, ttl=3600)
        last = next(changes).number
    cluster[0].backup(tmp_path / "backup")
    listen = ("127.0.0.1", free_ports(1)[0])
    raftcluster.restore(
        tmp_path / "new", tmp_path / "backup", node="new", listen=listen, machines=[Later(), Moves()], firewall=False
    )
    with Node.open(tmp_path / "new", machines=[Later(), Moves()], nameservers="none") as node:
        restored = Later(node, deadline=PATIENT)
        assert dict(restored.counts.items()) == dict(stock(cluster[0]).counts.items())
        assert restored.counts.expires(item) == stock(cluster[0]).counts.expires(item)
        assert restored.drop(item)
        assert next(restored.counts.watch(since=last)) == Change(last + 1, item, None, True)


def test_reverse_scan_reads_only_the_end_of_the_range(host, item, monkeypatch):
    handle = stock(host)
    handle.fill(item, 300)
    scanned_forwards = []
    scanned_backwards = []
    scan = TableReader.scan
    scan_back = TableReader.scan_back

    def noting_scan(tables, table, *arguments, **named):
        scanned_forwards.append(table)
        return scan(tables, table, *arguments, **named)

    def noting_scan_back(*arguments):
        rows = scan_back(*arguments)
        scanned_backwards.append(len(rows))
        return rows

    monkeypatch.setattr(TableReader, "scan", noting_scan)
    monkeypatch.setattr(TableReader, "scan_back", noting_scan_back)
    assert handle.last(item, 2) == [299, 298]
    assert next(handle.shelves.keys((item,), stop=(item, 100), reverse=True)) == (item, 99)
    assert asyncio.run(first_of(handle.shelves.avalues((item,), reverse=True))) == 299
    assert handle.replace_last(item, 3, 400) == [400, 296, 295]
    assert handle.replace_last_nested(item, 3, 298) == [298, 294, 293]
    assert ROWS not in scanned_forwards
    assert max(scanned_backwards) == 4
    assert list(handle.shelves.values((item,), reverse=True)) == [298, *range(294, -1, -1)]


async def first_of(items):
    return await anext(items)


def test_prefix_watch_skips_other_keys(cluster, host, item):
    def write():
        stock(cluster[0]).fill(f"{item} next", 150)
        stock(cluster[0]).fill(item, 2)

    async def watch_from_asyncio():
        async with stock(host).shelves.awatch(prefix=(item,)) as changes:
            await asyncio.to_thread(write)
            return [(await anext(changes)).key, (await anext(changes)).key]

    with stock(host).shelves.watch(prefix=(item,)) as changes:
        write()
        assert [each.key for each in islice(changes, 2)] == [(item, 0), (item, 1)]
    assert asyncio.run(watch_from_asyncio()) == [(item, 0), (item, 1)]


def test_typed_keys_read_back_unchanged_on_another_node(cluster, host, item):
    keys = [(item, Way.IN, datetime(2026, month, 1, tzinfo=UTC), UUID(int=month), b"\0\xff") for month in (1, 2, 3)]
    Moves(host, deadline=PATIENT).update(dict.fromkeys(keys, Way.OUT))
    found = Moves(cluster[2], deadline=PATIENT).items((item, Way.IN), stop=keys[2][:3], reverse=True)
    assert list(found) == [(keys[1], Way.OUT), (keys[0], Way.OUT)]
