"""A rollback changes only what it names, and a resumed watch misses nothing."""

import asyncio
import os
from collections.abc import Iterator
from itertools import islice

import pytest

from raftcluster import Node, Rejected, Worker
from raftcluster.testing import Cluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

KEYS = ["app", "app/x", "app-dev/x", "files/a.txt", "files/own", "help-desk/links/a", "nodes/mx9/files/a.txt"]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, replay=False) as running:
        yield running


@pytest.fixture(params=["node", "worker"])
def host(request: pytest.FixtureRequest, cluster: Cluster) -> Node | Worker:
    return cluster[0] if request.param == "node" else cluster.worker(0)


def rolled_back(host: Node | Worker, prefix: str) -> list[str]:
    """Change all `KEYS`, roll `prefix` back, and return the keys that this has restored."""
    revision = host.config.transact([], [("set", key, "old") for key in KEYS])
    host.config.transact([], [("set", key, "new") for key in KEYS])
    host.config.rollback(revision, prefix)
    return [key for key in KEYS if host.config.entry(key).value == "old"]


@pytest.mark.parametrize(
    ("prefix", "restored"),
    [
        ("", ["app", "app/x", "app-dev/x", "files/own"]),
        ("app", ["app", "app/x"]),
        ("app/", ["app/x"]),
        ("ap", []),
        ("nodes", []),
        ("files/a.txt", ["files/a.txt"]),
    ],
)
def test_rollback_restores_only_the_keys_that_it_names(host: Node | Worker, prefix: str, restored: list[str]) -> None:
    assert rolled_back(host, prefix) == restored


def test_all_keys_are_the_applications_without_mail() -> None:
    with Cluster(1, mail=False, replay=False) as cluster:
        assert rolled_back(cluster[0], "") == KEYS


def test_rollback_of_a_shared_file_leaves_one_with_a_longer_name(cluster: Cluster) -> None:
    node = cluster[0]
    keys = ["files/b.txt", "files/b.txt.old"]
    revision = node.config.revision()
    node.config.transact([], [("set", key, "text") for key in keys])
    assert [each.name for each in node.files.rollback(revision, "b.txt")] == ["b.txt"]
    assert node.config.keys("files/b") == ["files/b.txt.old"]


def test_watch_resumes_after_any_change(host: Node | Worker) -> None:
    folder = f"{os.urandom(4).hex()}/"
    start = host.config.revision()
    for names in ("cab", "a", "bc"):
        host.config.transact([], [("set", "other", 0), *(("set", folder + name, names) for name in names)])
    with host.config.watch(folder, start) as watch:
        changes = list(islice(watch, 6))

    async def next_change(position: str) -> object:
        async with host.config.awatch(folder, position) as watch:
            return await anext(watch)

    for handled, change in enumerate(changes[:-1], start=1):
        with host.config.watch(folder, change.position) as watch:
            assert list(islice(watch, 6 - handled)) == changes[handled:]
        assert asyncio.run(next_change(change.position)) == changes[handled]
    with pytest.raises(Rejected, match="not a valid position"):
        host.config.watch(folder, "7")
