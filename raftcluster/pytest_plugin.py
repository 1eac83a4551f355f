"""The pytest plugin, which provides the `raft_cluster` fixture.

pytest loads this module wherever raftcluster is installed, so it imports the library only when a test uses the fixture.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftcluster.testing import Cluster

_CLUSTERS = "_raftcluster_clusters"
"""Attribute of a test item that lists its clusters. `pytest.StashKey` would break pytest versions before 7."""


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest) -> "Iterator[Callable[..., Cluster]]":
    """Provide a factory for clusters, which accepts the arguments of `raftcluster.testing.Cluster`.

    If the test passes, each of its clusters is checked for diverged replicas. The clusters are always closed.
    """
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
    """Check the clusters of a test that did not raise.

    This is done here rather than in the fixture, so that diverged replicas fail the test and not its teardown.
    """
    for cluster in getattr(item, _CLUSTERS, ()):
        cluster.check()
