"""The fixture `raft_cluster`. pytest loads this module wherever raftcluster is installed, so it imports the library only for a test
that makes a cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftcluster.testing import Cluster

_CLUSTERS = "_raftcluster_clusters"
"""The attribute of a test's item. `pytest.StashKey` would keep a pytest before 7 from starting."""


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest) -> Iterator[Callable[..., Cluster]]:
    """A function with the arguments of `raftcluster.testing.Cluster`. Its clusters are checked if the test passes, and closed."""
    from raftcluster.testing import Cluster

    clusters: list[Cluster] = []
    setattr(request.node, _CLUSTERS, clusters)
    with ExitStack() as ending:

        def make(*arguments: Any, **settings: Any) -> Cluster:
            clusters.append(Cluster(*arguments, **settings))
            ending.callback(clusters[-1].close)
            return clusters[-1]

        yield make
    clusters.clear()


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Runs after a test that has raised nothing, so that replicas which differ fail the test and not its teardown."""
    for cluster in getattr(item, _CLUSTERS, ()):
        cluster.check()
