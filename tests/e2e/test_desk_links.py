"""The help desk's links that the newest release has issued. The release is installed from the history."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.commands import run
from tests.support.served import Downgradable, Served, ServedCluster
from tests.support.web_client import WebClient, WebServed

pytestmark = pytest.mark.usefixtures("real_nodes")


class DowngradableWebServed(Downgradable, WebServed):
    """A node with a web server that can change its version in both directions."""


def answer(node: Served, token: str) -> int:
    return WebClient(node.directory).get("/desk/session", token, "POST", "{}")[0]


def issue(node: Served, name: str) -> str:
    return run(node.directory, "web", "token", "--desk", name).stdout.strip().split("#token=")[1]


@pytest.mark.nightly
def test_help_desk_links_stay_valid_after_an_upgrade(tmp_path: Path, installed: Callable[[str], Path]) -> None:
    with ServedCluster(tmp_path, 1, DowngradableWebServed) as cluster:
        (node,) = cluster.nodes
        node.stop()
        node.code = installed(node.release)
        node.start()
        former = issue(node, "Ann")
        node.stop()
        node.code = ROOT
        node.start()
        tokens = (former, issue(node, "Bob"))
        assert [answer(node, token) for token in tokens] == [200, 200]
        assert run(node.directory, "web", "revoke").returncode == 0
        assert [answer(node, token) for token in tokens] == [401, 401]
