"""A long backup or restore reports its progress."""

import pytest

import raftcluster
from raftcluster import Client, Service
from raftcluster.internal.throttling import progress
from tests.support.helpers import free_ports

pytestmark = pytest.mark.slow


def test_backup_and_restore_report_progress_for_each_phase(tmp_path, monkeypatch):
    monkeypatch.setattr(progress, "PROGRESS_SECONDS", 0)
    listen = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(tmp_path / "old", cluster="test", node="mx1", listen=listen)
    backup = []
    with Service(tmp_path / "old", policy=None, nameservers="none", ready_seconds=60):
        Client(tmp_path / "old" / "control.sock").backup(tmp_path / "file", progress=backup.append)
    restore = []
    raftcluster.restore(tmp_path / "new", tmp_path / "file", node="mx1", listen=listen, progress=restore.append)
    assert {line.split()[-1] for line in backup} == {"written", "verified"}
    assert {line.split()[-1] for line in restore if "%" in line} == {"verified", "restored"}
