"""Many changed keys trigger an early checkpoint. Large entries and hot keys get larger ones, up to a limit."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain, count, cycle, islice
from typing import Any

import pytest

from raftcluster.internal import limits
from raftcluster.machine import Tables
from tests.simulation.scripted_cluster import GuardedCluster, History


def keys_before_checkpoint(monkeypatch: pytest.MonkeyPatch, entry_keys: int, overlay_keys: int) -> int:
    """Apply entries that each change `entry_keys` keys, and return how many had changed at the first checkpoint."""

    def write_rows(machine: History, command: Any, tables: Tables, time: int) -> None:
        for row in range(entry_keys):
            tables.put("rows", b"%d %d" % (command[0], row), b"")

    monkeypatch.setattr(History, "apply", write_rows)
    cluster = GuardedCluster(["n1"])
    replica = cluster.nodes["n1"]
    cluster.elect("n1", [])
    replica.bounds = replace(replica.bounds, overlay_keys=overlay_keys)
    before = replica.journal.base_index
    for entries in range(1, 100):
        cluster.propose("n1")
        cluster.run_rounds(["n1"], seconds=0.0)
        if replica.journal.base_index > before:
            return entries * entry_keys
    raise AssertionError(f"no checkpoint was written: {cluster.errors}")


def test_small_entries_use_the_default_checkpoint_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    assert keys_before_checkpoint(monkeypatch, 500, limits.OVERLAY_KEYS) == limits.CHECKPOINT_KEYS


def test_large_entries_raise_the_checkpoint_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = keys_before_checkpoint(monkeypatch, 2_500, limits.OVERLAY_KEYS)
    assert keys == limits.OVERLAY_KEYS * limits.LARGE_CHECKPOINT_SHARE


def test_small_write_buffer_uses_the_default_checkpoint_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    assert keys_before_checkpoint(monkeypatch, 2_000, 3 * limits.CHECKPOINT_KEYS) == limits.CHECKPOINT_KEYS


class Writer:
    """A node whose entries each change the next 500 of `keys`, and whose clock stands still unless it is told."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, keys: Iterator[int]) -> None:
        def write_rows(machine: History, command: Any, tables: Tables, time: int) -> None:
            for key in islice(keys, 500):
                tables.put("rows", b"%d" % key, b"")

        monkeypatch.setattr(History, "apply", write_rows)
        self.cluster = GuardedCluster(["n1"])
        self.replica = self.cluster.nodes["n1"]
        self.cluster.elect("n1", [])
        self.replica.timing = replace(self.replica.timing, checkpoint=limits.CHECKPOINT_SECONDS)

    def writes_before_checkpoint(self, most: int = 60_000, seconds: float = 0.0) -> int | None:
        """Write until the next checkpoint, `seconds` apart. Return the number of writes, or None after `most`."""
        before = self.replica.journal.base_index
        for writes in range(500, most + 1, 500):
            self.cluster.propose("n1")
            self.cluster.run_rounds(["n1"], seconds=seconds)
            if self.replica.journal.base_index > before:
                return writes
        return None


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.0, 0.01])
def test_hot_keys_are_not_written_again_for_their_number(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    writer = Writer(monkeypatch, cycle(range(10_000)))
    assert writer.writes_before_checkpoint() == limits.CHECKPOINT_KEYS
    assert writer.writes_before_checkpoint(seconds=seconds) is None


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["CHECKPOINT_BYTES", "REPLAY_SECONDS"])
def test_hot_keys_are_written_at_the_limits_of_a_replay(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    writer = Writer(monkeypatch, cycle(range(10_000)))
    assert writer.writes_before_checkpoint()
    assert writer.writes_before_checkpoint(most=20_000, seconds=0.01) is None
    monkeypatch.setattr(limits, limit, 0)
    assert writer.writes_before_checkpoint(seconds=0.01)


def test_new_keys_after_hot_ones_return_to_the_default_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    writer = Writer(monkeypatch, chain(range(8_000), count()))
    sizes = [writer.writes_before_checkpoint() for _ in range(3)]
    assert sizes == [limits.CHECKPOINT_KEYS, pytest.approx(2 * 8_000, abs=500), limits.CHECKPOINT_KEYS]


def test_hot_keys_are_written_at_the_threshold_for_large_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    writer = Writer(monkeypatch, cycle(range(10_000)))
    writer.replica.bounds = replace(writer.replica.bounds, overlay_keys=int(9_000 / limits.LARGE_CHECKPOINT_SHARE))
    assert [writer.writes_before_checkpoint() for _ in range(2)] == [limits.CHECKPOINT_KEYS, 9_000]
