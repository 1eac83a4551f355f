"""Many changed keys trigger an early checkpoint. Large entries get larger checkpoints, up to a limit."""

from __future__ import annotations

from dataclasses import replace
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
