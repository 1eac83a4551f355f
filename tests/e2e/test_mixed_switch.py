"""The switch to the next version of a class, in a cluster with a real node and worker of release 0.4."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from raftcluster import Migration
from raftcluster.objects.snapshots import SNAPSHOT_ITERATION
from raftcluster.testing import Cluster
from tests.released import migrating_member, releases
from tests.released.migrating_member import Sizes, Sizes2
from tests.released.releases import environment
from tests.support.children import Child
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.program import FEATURES

pytestmark = pytest.mark.usefixtures("real_nodes")

MIGRATION = Migration(old=Sizes(), new=Sizes2())
PINS = "raftcluster.pinned-commands"


@pytest.fixture(scope="module")
def released(installed: Callable[[str], Path]) -> Path:
    return installed("0.4.0")


@contextmanager
def run_released(released: Path, role: str, path: object, logs: Path) -> Iterator[Child]:
    command = [sys.executable, "-P", migrating_member.__file__, role, str(path)]
    child = Child(role, command, logs / f"{role}.log", env=environment(released), pipes=True)
    try:
        assert child.line(PATIENCE_SECONDS).startswith(str(released))
        yield child
    finally:
        child.kill()


def write(child: Child, key: str) -> str:
    child.tell(key)
    return child.line(2 * PATIENCE_SECONDS).strip()


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A cluster whose node 2 is stopped, and is the last one without the migration."""
    # Node 2 stands in for a host that was never upgraded, so it must announce nothing that release 0.4 lacks.
    signatures = Sizes._definition.signatures
    as_released = {name: text for name, text in signatures.items() if name != SNAPSHOT_ITERATION}
    monkeypatch.setattr(Sizes._definition, "signatures", as_released)
    with older_version(*{*FEATURES} - {*releases.features("0.4.0")}):
        cluster = Cluster(3, Sizes, mail=False, replay=False)
    with cluster:
        for number in (0, 1):
            cluster.stop(number)
            cluster.start(number, MIGRATION)
        cluster.stop(2)
        monkeypatch.setattr(Sizes._definition, "signatures", signatures)
        yield cluster


def write_while_cut_off(cluster: Cluster) -> SimpleQueue[Any]:
    """Return a queue that gets the error of a command of node 0, which is under way until the partition ends."""
    Sizes(cluster[0]).set("early", 5)
    cluster.partition([0])
    errors: SimpleQueue[Any] = SimpleQueue()
    Sizes(cluster[0]).set.submit(lambda _, error: errors.put(error), "under way", 5)
    return errors


@pytest.mark.nightly
def test_commands_using_the_old_schema_are_rejected_after_an_upgrade(
    cluster: Cluster, released: Path, tmp_path: Path
) -> None:
    with run_released(released, "worker", cluster.worker(0).path, tmp_path) as worker:
        with run_released(released, "old", cluster.path(2), tmp_path) as node:
            assert write(worker, "worker") == "done"
            assert write(node, "node") == "done"
            eventually(lambda: len(cluster[0].mesh.links()) == 2)
            cluster[0].verify().check()
        errors = write_while_cut_off(cluster)
        worker.tell("under way at the worker")
        cluster.start(2, MIGRATION)
        cluster.heal()
        assert errors.get(timeout=PATIENCE_SECONDS).code == "not-enabled"
        assert worker.line(PATIENCE_SECONDS).strip() == "not-enabled"
    assert dict(Sizes2(cluster[0]).items()) == {"early": 5120, "node": 5120, "worker": 5120}


def test_schema_migration_keeps_mixed_version_replicas_consistent(
    cluster: Cluster, released: Path, tmp_path: Path
) -> None:
    errors = write_while_cut_off(cluster)
    with run_released(released, "migrating", cluster.path(2), tmp_path) as node:
        eventually(lambda: cluster[1].schemas()["sizes"] == 2)
        cluster[1].transfer("mx1")  # `heal` waits for a leader among its own nodes.
        cluster.heal()
        errors.get(timeout=PATIENCE_SECONDS)
        assert write(node, "late") == "not-enabled"
        eventually(lambda: len(cluster[0].mesh.links()) == 2)
        cluster[0].verify().check()
        assert PINS not in enabled_features(cluster[0])
    cluster.start(2, MIGRATION)
