"""A backup reaches the disk in small parts, so that a node's log never waits for all of it."""

import os
from itertools import pairwise

from raftcluster.internal.limits import MIB
from raftcluster.lifecycle.backup.file import save


def test_large_backup_is_synced_in_small_increments(tmp_path, monkeypatch):
    sizes = [0]
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda descriptor: sizes.append(os.fstat(descriptor).st_size))
    save(tmp_path / "backup", [bytes(MIB)] * 30)
    assert max(sizes) == 30 * MIB
    assert max(after - before for before, after in pairwise(sizes)) <= 8 * MIB
