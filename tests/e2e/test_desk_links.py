"""The help desk's links while a cluster has members of release 0.2, which is installed from the history."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.served import Downgradable, Served, ServedCluster
from tests.support.web_client import WebClient, WebServed

pytestmark = pytest.mark.usefixtures("real_nodes")


class DowngradableWebServed(Downgradable, WebServed):
    """A node with a web server that can change its version in both directions."""


def answer(node: Served, token: str) -> int:
    return WebClient(node.directory).get("/desk/session", token, "POST", "{}")[0]


def issue(node: Served, name: str) -> str:
    return run(node.directory, "web", "token", "--desk", name).stdout.strip().split("#token=")[1]


def restart(cluster: ServedCluster, node: Served, version: Path) -> None:
    node.stop()
    node.code = version
    node.start()
    eventually(cluster.settled)


@pytest.mark.nightly
def test_help_desk_links_stay_valid_after_an_upgrade(tmp_path: Path, installed: Callable[[str], Path]) -> None:
    released = installed("0.2.0")
    with ServedCluster(tmp_path, 2, DowngradableWebServed) as cluster:
        new = cluster.nodes[0]
        old = cluster.grow()
        eventually(cluster.settled)
        restart(cluster, old, released)
        assert run(old.directory, "web", "revoke").returncode == 0
        former = issue(old, "Ann")
        shared = issue(new, "Bob")
        withdrawn = issue(new, "Cy")
        new.client.withdraw_desk_link(withdrawn.split(".")[1])
        eventually(cluster.settled)
        assert [answer(new, former), answer(old, former)] == [401, 200]
        assert [answer(new, shared), answer(old, shared)] == [200, 401]

        restart(cluster, old, ROOT)
        assert [answer(old, token) for token in (former, shared, withdrawn)] == [200, 200, 401]
        assert run(old.directory, "web", "revoke").returncode == 0
        assert [answer(old, token) for token in (former, shared)] == [401, 401]
        eventually(lambda: answer(new, shared) == 401)
