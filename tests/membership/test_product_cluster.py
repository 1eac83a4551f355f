"""The product of a cluster: named by the first program that opens it, and renamed node by node."""

import json
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import Unavailable
from raftcluster.internal.host import PRODUCT
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

FORMER = "mail-gateway/4.2"
NEW = "mail-fortress/5.0"


@pytest.mark.slow
def test_first_application_to_open_a_cluster_sets_the_product_name(tmp_path: Path) -> None:
    first, second = free_ports(2)
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", first))
    with Node.open(tmp_path / "mx0", product=FORMER) as node:
        assert node.members.facts().product == FORMER
        token = node.members.invite("mx1")
        where = {"address": ("127.0.0.1", first), "listen": ("127.0.0.1", second)}
        join_with_retries(tmp_path / "mx1", token=token, node="mx1", product=FORMER, **where)
        with Node.open(tmp_path / "mx1", product=FORMER, ready_seconds=SECONDS) as other:
            eventually(lambda: len(other.status()["voters"]) == 2, SECONDS)
            eventually(lambda: not node.status()["alarms"], SECONDS)
    assert json.loads((tmp_path / "mx0" / "node.json").read_text())["product"] == FORMER


def test_opening_a_node_does_not_change_the_stored_product_name(tmp_path: Path) -> None:
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=where, product=FORMER)
    with Node.open(tmp_path / "mx0") as node:
        assert node.members.facts().product == FORMER
        alarm = eventually(lambda: node.status()["alarms"].get("incompatible"))
        assert "rename-product" in alarm
        node.members.rename_product(PRODUCT)
        eventually(lambda: not node.status()["alarms"])


@pytest.mark.slow
def test_product_can_be_renamed_with_a_rolling_restart(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster:
        down = next(number for number in cluster.nodes if number != cluster.leader())
        up = [number for number in cluster.nodes if number != down]
        cluster.stop(down)
        cluster.nodes[up[0]].members.rename_product(NEW, reason="sold")
        cluster.start(down, product=NEW)  # it has missed the command
        for number in up:
            eventually(cluster.settled, SECONDS, "all are linked")
            cluster.stop(number)
            cluster.start(number, product=NEW)
        node = cluster.nodes[down]
        eventually(lambda: {each.product for each in node.members.list()} == {NEW}, SECONDS)
        assert node.members.facts().product == NEW
        eventually(cluster.settled, SECONDS, "all have applied that the former name ends")
        eventually(
            lambda: not any(cluster.nodes[number]._mesh._trust.hello("raft").get("products") for number in up),
            what="their listeners know it",
        )
        cluster.stop(down)
        with pytest.raises(Unavailable):
            Node.open(cluster.path(down), ready_seconds=2.0)
        cluster.start(down, product=NEW)
        eventually(cluster.settled, SECONDS)


@pytest.mark.slow
def test_product_rename_is_not_mistaken_for_a_member_rename(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        members = cluster.nodes[0].members
        namesake = "gateway"
        members.rename(cluster.nodes[1].name, namesake)
        removed = members.remove(namesake)
        members.rename_product(namesake)
        members.rename_product(PRODUCT)
        assert members.remove(namesake).node_id == removed.node_id


@pytest.mark.slow
def test_setting_the_same_product_name_again_succeeds_without_a_quorum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(tmp_path, 2) as cluster:
        members = cluster.nodes[0].members
        reads = []
        monkeypatch.setattr(members, "_latest_view", lambda: reads.append("linearizable"))
        members.rename_product(PRODUCT)
        assert reads == ["linearizable"]
        cluster.stop(1)
        eventually(lambda: not members._voters.steady_quorum().has_quorum(), SECONDS)
        members.rename_product(PRODUCT)
        assert reads == ["linearizable"]
