"""Backups by schedule, with a clock that the test sets."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Node
from raftcluster.cli.main import main
from raftcluster.internal import limits
from raftcluster.lifecycle.backup import schedule
from raftcluster.lifecycle.backup.schedule import DAY, KEY, BackupScheduler
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(schedule, "BACKUP_LOOK_SECONDS", 0.02)
    raftcluster.init(tmp_path / "data", cluster="mail", node="mx1", listen=("127.0.0.1", *free_ports(1)))
    return tmp_path / "data"


@pytest.mark.slow
def test_newest_backups_are_kept_across_failures_and_restarts(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now, folder = 1_893_456_000, data.parent / "backups"  # 2030-01-01
    monkeypatch.setattr("raftcluster.node.node.BackupScheduler", partial(BackupScheduler, clock=lambda: now))

    def name(day: int) -> str:
        return f"mx1-{node.cluster_id[:8]}-203001{day:02}T000000Z.mail.backup"

    def wait_for(*days: int) -> None:
        eventually(lambda: node.backups.status()["files"] == [name(day) for day in days], what=f"the days {days}")

    with Node.open(data) as node:
        node.backups.schedule(folder, every="1d", keep=2)
        wait_for(1)
        now += DAY
        wait_for(1, 2)
        with monkeypatch.context() as patch:
            patch.setattr(backend_of(node.backups), "_content", lambda with_mail: iter([b"damaged"]))
            now += DAY
            eventually(lambda: "backup" in node.status()["alarms"])
            assert (folder / name(1)).exists(), "a bad backup replaces no good one"
            patch.setattr(
                backend_of(node.backups), "_content", lambda with_mail: iter([(folder / "absent").read_bytes()])
            )
            eventually(lambda: "No such file" in str(node.backups.status()["failure"]), what="the latest error")
        wait_for(2, 3)
        eventually(lambda: "backup" not in node.status()["alarms"])
        node.config.set("a/b", 1)
    others = {"monday", name(1).replace("mx1", "mx2"), "mx1-00000000-20200101T000000Z.backup", name(31)}
    for each in (*others, f".{name(4)}.part"):
        (folder / each).write_text("text")
    (folder / name(4)).touch()
    now += 5 * DAY
    with Node.open(data) as node:
        wait_for(3, 8)
    assert {each.name for each in folder.iterdir()} == {name(3), name(8), *others}
    raftcluster.restore(data.parent / "new", folder / name(8), node="NEW", listen=("127.0.0.1", *free_ports(1)))
    with Node.open(data.parent / "new") as restored:
        assert restored.config.get("a/b") == 1


def test_backup_directory_in_systemd_private_tmp_is_rejected(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    private = data.parent / "tmp"
    mounts = data.parent / "mountinfo"
    mounts.write_text(
        "20 1 254:0 / / rw - ext4 /dev/vda rw\n"
        f"21 20 254:0 /var/tmp/systemd-private-1f-raftcluster.service-Ab/tmp {private} rw - ext4 /dev/vda rw\n"
    )
    monkeypatch.setattr(schedule, "_MOUNTS", mounts)
    (data.parent / "link").symlink_to(private)
    with Node.open(data) as node:
        for folder in (private, private / "below", data.parent / "link"):
            with pytest.raises(raftcluster.StorageRefusal, match="systemd deletes it"):
                node.backups.schedule(folder)
        node.backups.schedule(data.parent / "tmp-beside")
        eventually(lambda: node.backups.status()["files"])


@pytest.mark.slow
def test_scheduled_backup_runs_without_a_quorum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path / "cluster", 3) as cluster:
        last = cluster[0]
        last.config.set("a/b", 1)
        cluster.stop(1)
        cluster.stop(2)
        eventually(last._runtime.outage)
        monkeypatch.setattr(limits, "ALARM_SLOW_SECONDS", 0.0)
        last.backups.schedule(tmp_path / "backups", with_mail=True)
        eventually(lambda: last.backups.status()["files"])
        assert "backup" not in last.status()["alarms"]


def test_backup_schedule_can_be_set_and_cleared(data: Path) -> None:
    def run(*words: object, fails: bool = False) -> str:
        result = CliRunner().invoke(main, ["-C", str(data), "backup", "schedule", *map(str, words)])
        assert bool(result.exit_code) == fails, result.output
        return result.stderr if fails else result.stdout

    folder = data.parent / "backups"
    with raftcluster.Service(data, policy=None, ready_seconds=60) as service:
        assert "name a FOLDER" in run("--keep", 3, fails=True)
        assert "at least 1" in run(folder, "--keep", 0, fails=True)
        assert "a minute" in run(folder, "--every", "1s", fails=True)
        assert "name a new folder" in run(data / "VERSION" / "below", fails=True)
        with pytest.raises(raftcluster.Rejected, match="backup schedule"):
            service.node.config.local.set(KEY, 5)
        assert "no backup schedule" in run()
        run(folder, "--every", "6h")
        eventually(lambda: "Z.mail.backup" in run())
        assert "6 h" in run("--keep", 3)
        found = service.node.backups.status()
        assert found["keep"] == 3
        assert found["next"] > time.time() + 5 * 3600
        assert "no backup schedule" in run("--off")
        assert len(list(folder.iterdir())) == 1


@pytest.mark.slow
def test_cluster_without_mail_writes_plain_backups(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "data", cluster="jobs", node="app1", listen=("127.0.0.1", *free_ports(1)), mail=False)
    with Node.open(tmp_path / "data", ready_seconds=60) as node:
        node.backups.schedule(tmp_path / "backups")
        (name,) = eventually(lambda: node.backups.status()["files"])
        assert name.endswith("Z.backup")
        assert node.backups.status()["next"] > time.time() + DAY / 2


def test_status_reports_a_folder_that_cannot_be_listed(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule, "BACKUP_LOOK_SECONDS", 3600.0)
    folder = data.parent / "backups"
    with Node.open(data) as node:
        node.backups.schedule(folder)
        eventually(lambda: node.backups.status()["files"])
        folder.rename(data.parent / "moved")
        assert "No such file" in str(node.backups.status()["failure"])
