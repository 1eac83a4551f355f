"""Nodes on a small file system: a backup that stalls, a file with free pages, and the manual's ways to shrink it."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest

from raftcluster.errors import StorageFull
from raftcluster.internal.limits import DISK_RESERVE_BYTES, GIB, KIB, MIB
from tests.chaos.volumes import mount, umount
from tests.support.commands import run
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.served import Served, ServedCluster, program

pytestmark = pytest.mark.usefixtures("real_nodes")

BLOAT_BYTES = 64 * MIB


class WithSmallBuffers(Served):
    """A stalled reader holds up this node's backup after some 4 MiB, so that small tables are enough."""

    def command(self) -> list[str]:
        return [*program(SNAPSHOT_CHUNK_BYTES=32 * KIB), *super().command()[4:]]


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "volume"
    path.mkdir()
    mount("-t", "tmpfs", "-o", "size=256m,mode=700", "tmpfs", str(path))
    yield path
    umount(path)


def leave_free(volume: Path, size: int) -> None:
    mount("-o", f"remount,size={shutil.disk_usage(volume).used + size}", str(volume))


def output_of(node: Served, *words: str) -> str:
    done = run(node.directory, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def rewrite(node: Served) -> None:
    """Replace 5 MB of values, and have a backup bring them into the file of the tables."""
    for number in range(100):
        node.client.config.set(f"large/{number}", os.urandom(25_000).hex())
    list(node.client.stream("backup"))


def bloat(node: Served, volume: Path) -> None:
    """Restart the node with a file that consists of free pages, and that reaches into the disk reserve."""
    node.stop()
    with lmdb.open(str(node.directory / "tables"), map_size=GIB, max_dbs=1) as env:
        ballast = env.open_db(b"ballast")
        with env.begin(ballast, write=True) as transaction:
            transaction.put(b"key", bytes(BLOAT_BYTES))
        with env.begin(write=True) as transaction:
            transaction.drop(ballast)
    leave_free(volume, DISK_RESERVE_BYTES - MIB)
    node.start()


def test_stalled_backup_fails_and_the_node_keeps_running(volume: Path, tmp_path: Path) -> None:
    with ServedCluster(volume, 1, WithSmallBuffers) as cluster:
        (node,) = cluster.nodes
        rewrite(node)
        leave_free(volume, DISK_RESERVE_BYTES + 48 * MIB)
        words = [*program(), "-C", str(node.directory), "backup", "-"]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0) as backup:
            beginning = backup.stdout.read(1)
            eventually(lambda: rewrite(node) or "was aborted" in node.log())
            output_of(node, "config", "set", "a", "1")
            rest, error = backup.communicate(timeout=PATIENCE_SECONDS)
        assert backup.returncode == StorageFull.exit_code
        assert str(node.directory / "tables") in error.decode()
        assert "free space on that disk" in error.decode()
        (tmp_path / "cut").write_bytes(beginning + rest)
        assert run(node.directory, "backup", "verify", str(tmp_path / "cut")).returncode != 0
        output_of(node, "backup", str(tmp_path / "whole"))


def test_restoring_a_backup_reclaims_disk_space(volume: Path, tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    with ServedCluster(volume, 1) as cluster:
        (node,) = cluster.nodes
        bloat(node, volume)
        rewrite(node)
        output_of(node, "config", "set", "a", "1")
        output_of(node, "backup", "--with-mail", backup)
        node.stop()
        shutil.move(node.directory, tmp_path / "old")
        output_of(node, "restore", backup, "--node", node.name, "--listen", f"127.0.0.1:{node.place[1]}")
        node.start()
        assert output_of(node, "config", "get", "a") == "1"
        assert shutil.disk_usage(volume).free > BLOAT_BYTES - 8 * MIB


def test_rejoin_reclaims_disk_space(volume: Path) -> None:
    with ServedCluster(volume.parent, 3) as cluster:
        cluster.grow()
        node = cluster.next_node()
        node.directory = volume / node.name
        node.client.path = str(node.directory / "control.sock")
        cluster.grow()
        eventually(cluster.settled)
        bloat(node, volume)
        output_of(node, "config", "set", "a", "1")
        node.stop()
        output_of(node, "rejoin")
        shutil.rmtree(node.directory / "former")
        node.start()
        eventually(lambda: len(cluster.voters()) == 3)
        assert output_of(node, "config", "get", "a") == "1"
        assert shutil.disk_usage(volume).free > BLOAT_BYTES
