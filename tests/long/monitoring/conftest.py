"""Three node processes with web servers."""

from collections.abc import Iterator

import pytest

from tests.support.helpers import eventually
from tests.support.served import ServedCluster
from tests.support.web_client import WebClient, WebServed


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    with ServedCluster(tmp_path_factory.mktemp("monitoring"), 3, WebServed) as cluster:
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled)
        yield cluster


@pytest.fixture
def web(cluster: ServedCluster) -> WebClient:
    return WebClient(cluster.nodes[0].directory)
