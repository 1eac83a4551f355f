"""Reading the text of a shared file at a node."""

from pathlib import Path

import pytest

from tests.support.clusters import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")


def test_read_returns_the_latest_or_the_requested_revision_of_a_file(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        files = cluster[0].files
        first = files.put("domains.txt", "example.org\n")
        files.put("domains.txt", "example.org\nexample.net\n")
        assert files.read("domains.txt")["text"] == "example.org\nexample.net\n"
        assert files.read("domains.txt", revision=first.revision)["text"] == "example.org\n"
