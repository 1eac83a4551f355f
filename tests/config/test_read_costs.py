"""Reads of the configuration take short steps, cost what has changed, and return the values of one revision."""

import os
import random

import pytest

from raftcluster import codec
from raftcluster.config import machine
from raftcluster.config.prefix_copy import PrefixCopy, read_update
from raftcluster.internal import limits
from tests.support.builders import make_config
from tests.support.helpers import eventually
from tests.support.histories import shorten_histories
from tests.support.local_host import MachineHost, MemoryRows
from tests.support.parts import closing_part

PAGE_ROWS = 10


class CountingHost(MachineHost):
    """Records how many rows each query reads, and calls `before_query` ahead of it."""

    def __init__(self):
        super().__init__(machine.ConfigMachine())
        self.rows_by_query = []
        self.is_in_query = False
        self.before_query = lambda: None

    def query(self, machine, read, **options):
        with self._lock:
            self.before_query()
            self.rows_by_query.append(0)
            self.is_in_query = True
            try:
                return read(self, self.now)
            finally:
                self.is_in_query = False

    def get(self, table, key):
        self.rows_by_query[-1] += 1
        return self.rows.get(table, key)

    def scan(self, *arguments, **options):
        rows = self.rows.scan(*arguments, **options)
        self.rows_by_query[-1] += len(rows)
        return rows

    def change(self, *changes):
        return self.propose("config", ["transact", [], list(changes), "", "", "mx1"])


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(limits, "SCAN_ROWS", PAGE_ROWS)
    return CountingHost()


@pytest.fixture
def config(host):
    with closing_part(make_config(host, MemoryRows())) as config:
        yield config


def wait_until_applied(host, revision):
    eventually(lambda: [each.revision for each in machine.read_reports(host.rows)] == [revision])


@pytest.mark.parametrize("key", ["a/7", "unrelated"])
def test_config_change_does_not_cause_a_full_rescan(host, config, key):
    revision = host.change(*(["set", f"a/{number}", 0] for number in range(500)))
    config.apply("a/", lambda values, revision: None)
    wait_until_applied(host, revision)
    assert max(host.rows_by_query) < 3 * PAGE_ROWS

    before = sum(host.rows_by_query)
    wait_until_applied(host, host.change(["set", key, 1]))
    assert sum(host.rows_by_query) - before < 3 * PAGE_ROWS


HEAVY_READS = {
    "history": lambda config: config.history("a/0"),
    "log": lambda config: config.log(),
    "at": lambda config: config.at(config.revision()),
    "watch": lambda config: next(config.watch(since=0)),
    "verify": lambda config: config.verify(),
    "schemas": lambda config: config.schemas(),
    "transact": lambda config: config.transact([], [("set", f"s{number}/x", 1) for number in range(12)]),
}


@pytest.mark.parametrize("name", HEAVY_READS)
def test_each_query_decodes_a_bounded_number_of_large_rows(host, config, monkeypatch, name):
    text = "x" * 60_000
    for number in range(12):
        host.change(["set", "a/0", text])
        host.change(["set", f"a/{number}", text])
        host.propose("config", ["schema", f"s{number}", 1, {"description": text, "properties": {"x": {}}}])
    unpack = codec.unpack
    queries = []

    def counting_unpack(data):
        if host.is_in_query and len(data) > len(text):
            queries.append(len(host.rows_by_query))
        return unpack(data)

    monkeypatch.setattr(codec, "unpack", counting_unpack)
    assert HEAVY_READS[name](config)
    assert max(map(queries.count, queries), default=0) <= 6


def test_keys_outside_the_prefix_count_toward_the_page_limit(host):
    for value in range(3):
        host.change(*(["set", f"a/{number}", value] for number in range(PAGE_ROWS)))
    assert machine.read_changes(host.rows, "b/", 0, 100).reached == 1
    assert machine.read_log(host.rows, "b/", 4, 100).reached == 3


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "a/", "n"])
def test_cache_stays_correct_when_keys_change_during_pagination(host, monkeypatch, prefix):
    monkeypatch.setattr(machine, "CONFIG_CHANGES", 60)
    shorten_histories(monkeypatch, 2)
    chance = random.Random(os.environ.get("SEED", "1"))
    shared = [f"{folder}/{number}" for folder in "an" for number in range(15)]
    keys = [start + key for start in ("", "nodes/mx1/", "nodes/mx10/") for key in shared]
    stored = {}

    def write():
        changes = []
        for key in chance.sample(keys, 3):
            if key in stored and chance.random() < 0.4:
                del stored[key]
                changes.append(["delete", key])
            else:
                stored[key] = chance.random()
                changes.append(["set", key, stored[key]])
        host.change(*changes)

    host.before_query = write
    copy = PrefixCopy()
    for _ in range(60):
        for _ in range(chance.choice([0, 0, 8, 25])):  # The longest gap outruns the table of changes.
            write()
        before = copy.values()
        has_changed = copy.merge(read_update(host, prefix, "mx1", copy.position))
        effective = {key: stored.get(f"nodes/mx1/{key}", stored.get(key)) for key in shared if key.startswith(prefix)}
        expected = {key: value for key, value in effective.items() if value is not None}
        assert copy.values() == expected
        assert has_changed == (expected != before)


@pytest.mark.parametrize("revisions", [1, 2, 3])
def test_cache_drops_stale_keys_after_a_cluster_restore(host, revisions):
    for value in range(2):
        host.change(["set", "a/lost", value])
    copy = PrefixCopy()
    copy.merge(read_update(host, "a/", "mx1"))
    restored = CountingHost()
    for _ in range(revisions):
        restored.change(["set", "a/new", 1])
    copy.merge(read_update(restored, "a/", "mx1", copy.position))
    assert copy.values() == {"a/new": 1}
