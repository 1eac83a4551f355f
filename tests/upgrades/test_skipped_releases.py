"""A release with a chain of migrations upgrades a cluster of any version that it knows."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Migration, Node, Rejected
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@dataclass
class Price:
    cents: int


def to_cents(euros: int) -> int:
    return 100 * euros


def to_price(cents: int) -> Price:
    return Price(cents)


class Shop1(Replicated, name="shop"):
    prices = Table(int)
    notes = Table(str)

    @command
    def put(self, item: str, euros: int) -> None:
        self.prices[item] = euros


class Shop2(Replicated, name="shop", version=2, dropped=["notes"]):
    prices = Table(int, upgrade={1: to_cents})

    @command
    def put(self, item: str, euros: int) -> None:
        self.prices[item] = 100 * euros


class Shop3(Replicated, name="shop", version=3):
    prices = Table(Price, upgrade={1: to_cents, 2: to_price})

    @command
    def put(self, item: str, euros: int) -> None:
        self.prices[item] = Price(100 * euros)


def chain(last: Any = Shop3) -> list[Migration]:
    return [Migration(old=Shop1(), new=Shop2()), Migration(old=Shop2(), new=last())]


def restart(cluster: Cluster, number: int, *machines: Any) -> None:
    cluster.stop(number)
    cluster.start(number, *machines)


def wait_for_version(cluster: Cluster, version: int) -> None:
    eventually(lambda: {node.schemas()["shop"] for node in cluster} == {version})


@pytest.mark.parametrize("first", [Shop1, Shop2, Shop3])
def test_chain_upgrades_a_cluster_that_was_founded_with_any_of_its_versions(first: Any, tmp_path: Path) -> None:
    with Cluster(2, first(), mail=False, replay=False) as cluster:
        first(cluster[0]).put("tea", 3)
        cluster[0].backup(tmp_path / "backup")
        restart(cluster, 0, *chain())
        Shop3(cluster[0]).put("jam", 4)
        assert cluster[0].schemas()["shop"] == first.schema
        restart(cluster, 1, *chain())
        wait_for_version(cluster, 3)
        restart(cluster, 0, Shop3())
        restart(cluster, 1, *reversed(chain()))
        for node in cluster:
            assert dict(Shop3(node).prices.items()) == {"tea": Price(300), "jam": Price(400)}
    listen = ("127.0.0.1", free_ports(1)[0])
    raftcluster.restore(tmp_path / "restored", tmp_path / "backup", node="mx1", listen=listen, machines=chain())
    with Node.open(tmp_path / "restored", machines=chain()) as node:
        eventually(lambda: node.schemas()["shop"] == 3)
        assert Shop3(node).prices["tea"] == Price(300)


def test_member_that_has_missed_a_switch_follows_with_a_later_release() -> None:
    second = Migration(old=Shop1(), new=Shop2())
    with Cluster(3, Shop1(), mail=False, replay=False) as cluster:
        Shop1(cluster[0]).put("tea", 3)
        restart(cluster, 0, *chain())
        eventually(lambda: any(each.name == second.feature for each in cluster[1].members.features()))
        restart(cluster, 1, second)
        Shop1(cluster[1]).put("jam", 4)
        eventually(lambda: any(each.missing == [cluster[2].name] for each in cluster[1].members.features()))
        cluster.stop(0)
        restart(cluster, 2, second)
        eventually(lambda: cluster[1].schemas()["shop"] == cluster[2].schemas()["shop"] == 2)
        cluster.start(0, *chain())
        wait_for_version(cluster, 2)
        restart(cluster, 1, *chain())
        restart(cluster, 2, *chain())
        wait_for_version(cluster, 3)
        assert dict(Shop3(cluster[0]).prices.items()) == {"tea": Price(300), "jam": Price(400)}


@pytest.mark.parametrize("program", [Shop2(), Shop3(), Migration(old=Shop1(), new=Shop2())])
def test_host_with_a_chain_joins_a_cluster_that_runs_a_later_version(program: Any, tmp_path: Path) -> None:
    running = program.latest if isinstance(program, Migration) else program
    with Cluster(1, program, mail=False, replay=False) as cluster:
        wait_for_version(cluster, running.schema)
        eventually(lambda: cluster[0]._replication.machines_hello["schema"]["shop"] == running.schema)
        type(running)(cluster[0]).put("tea", 3)
        token = str(cluster[0].members.invite("mx9", observer=True))
        listen = ("127.0.0.1", free_ports(1)[0])
        address = cluster[0]._mesh.address
        raftcluster.join(tmp_path / "mx9", address=address, token=token, node="mx9", listen=listen, machines=chain())
        with Node.open(tmp_path / "mx9", machines=chain()) as node:
            node.wait_ready(PATIENCE_SECONDS)
            assert node.schemas()["shop"] == running.schema
            assert Shop3(node).prices["tea"] == Price(300)
            restart(cluster, 0, *chain())
            eventually(lambda: node.schemas()["shop"] == 3)
            assert Shop3(node).prices["tea"] == Price(300)


class Forgetful(Replicated, name="shop", version=3):
    """Reads the rows of version 2, but not those of version 1."""

    prices = Table(Price)


class Reviving(Replicated, name="shop", version=3):
    prices = Table(int, upgrade={1: to_cents})
    notes = Table(str)


@pytest.mark.parametrize(("last", "text"), [(Forgetful, "would be read as"), (Reviving, "an earlier version dropped")])
def test_last_version_of_a_chain_is_checked_against_the_first(last: Any, text: str) -> None:
    with Cluster(1, Shop1(), mail=False, replay=False) as cluster:
        Shop1(cluster[0]).put("tea", 3)
        with pytest.raises(Rejected, match=text):
            restart(cluster, 0, *chain(last))
        cluster.start(0, Shop1())


@pytest.mark.parametrize(
    "machines",
    [
        [Migration(old=Shop1(), new=Shop2()), Migration(old=Shop1(), new=Shop3())],
        [Migration(old=Shop1()), Migration(old=Shop2(), new=Shop3())],
        [Migration(new=Shop1()), Migration(old=Shop2(), new=Shop3())],
    ],
)
def test_migrations_that_form_no_chain_are_refused(machines: list[Migration]) -> None:
    with pytest.raises(Rejected, match="do not form a chain"):
        MachineSet(machines)
