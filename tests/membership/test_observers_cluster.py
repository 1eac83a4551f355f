"""Observers in clusters of real nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftcluster import Node
from raftcluster.errors import Rejected
from tests.support.clusters import SECONDS, Cluster, joined
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def add_observer(cluster: Cluster, folder: Path, name: str) -> Node:
    """Let a host join as an observer, and start its node. The caller closes it."""
    first = cluster.nodes[0]
    token = first.members.invite(name, observer=True, author="anna")
    listen = ("127.0.0.1", free_ports(1)[0])
    address = tuple(first.facts["listen"])
    joined(folder / name, address=address, token=str(token), node=name, listen=listen, machines=[Counter()])
    return Node.open(folder / name, machines=[Counter()], ready_seconds=SECONDS, nameservers="none")


def counted(node: Node) -> int:
    return int(node.query("counter", lambda tables, now: tables.get("totals", b"a"), consistency="linearizable") or 0)


def test_an_observer_works_like_any_member_and_changes_places_with_the_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, lambda: [Counter()]) as cluster, add_observer(cluster, tmp_path, "web1") as web:
        first = cluster.nodes[0]
        web.propose("counter", "a")
        first.propose("counter", "a")
        assert counted(web) == 2
        assert first.members.get("web1").role == "observer"
        assert first.status()["voters"] == [first.id]
        with pytest.raises(Rejected, match="mx0 is the only voter"):
            web.members.set_role("mx0", "observer")

        assert web.members.set_role("web1", "voter", deadline=SECONDS, author="anna").role == "voter"
        assert first.members.set_role("mx0", "observer", deadline=SECONDS, author="anna").role == "observer"
        assert web.status()["voters"] == [web.id]
        eventually(lambda: web.certs.verify().voters == [web.id], SECONDS, "the chain names the one voter")
        changes = [(each.action, each.subject) for each in first.members.log() if each.author == "anna"]
        assert changes[:2] == [("role", "mx0 to observer"), ("role", "web1 to voter")]
        assert changes[2][1].endswith("as an observer")

        cluster.stop(0)
        web.propose("counter", "a")
        assert counted(web) == 3
