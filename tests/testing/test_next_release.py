"""A product rehearses its rolling upgrade and its wizard with `raftcluster.testing.Cluster`."""

from dataclasses import dataclass, make_dataclass
from typing import Literal

import pytest

from raftcluster import Migration, Rejected, Service, Standalone, TryAgain
from raftcluster.errors import Incomplete
from raftcluster.objects import Counter
from raftcluster.testing import Cluster

pytestmark = pytest.mark.slow


class Visits(Counter, name="visits"): ...


class Visits2(Counter, name="visits", version=2): ...


@dataclass
class Settings:
    threshold: int = 50


@dataclass
class Settings2:
    threshold: float = 50
    note: str = ""


@dataclass
class Settings3:
    threshold: float = 50
    note: str | None = ""


FIRST = {"product": "shop/1", "machines": [Visits()]}
SECOND = {"product": "shop/2", "machines": [Migration(old=Visits(), new=Visits2())]}


def upgrade(cluster, number, **settings):
    cluster.stop(number)
    cluster.start(number, app=f"{__name__}:SECOND", **settings)


@pytest.fixture
def cluster():
    with Cluster(3, app=f"{__name__}:FIRST", mail=False, replay=False) as running:
        running.worker(0).config.load("spam", Settings)
        yield running


def test_outdated_names_the_members_for_which_the_switch_waits(cluster):
    assert cluster.client(0).members.outdated() == []
    upgrade(cluster, 0)
    cluster.stop(2)
    assert cluster.client(0).members.outdated() == cluster[1].members.outdated() == ["mx1", "mx2"]
    cluster.start(2, app=f"{__name__}:SECOND")
    assert cluster.client(0).members.outdated() == ["mx1"]
    upgrade(cluster, 1)
    assert [each.members.outdated() for each in cluster] == [[], [], []]
    assert [each.schemas()["visits"] for each in cluster] == [2, 2, 2]


def test_value_that_an_old_host_cannot_read_is_refused_until_that_host_is_upgraded(cluster):
    upgrade(cluster, 0)
    new = cluster.worker(0).config
    new.register("spam", Settings2, version=2)
    for config in (new, cluster.client(1).config):
        with pytest.raises(TryAgain, match="on mx1, mx2, spam/threshold takes integer") as refusal:
            config.set("spam/threshold", 60.5)
        assert refusal.value.code == "not-enabled"
    # These values do not trouble an old host.
    new.set("spam/threshold", 60)
    new.set("spam/note", "only the new release reads this")
    new.set("spam/threshold", 70.5, node="mx0")
    assert cluster.worker(1).config.load("spam", Settings, consistency="linearizable") == Settings(60)

    upgrade(cluster, 1, product="shop/3")
    cluster.worker(1).config.register("spam", Settings3, version=3)
    with pytest.raises(TryAgain, match="on mx2, spam/threshold"):
        new.set("spam/threshold", 60.5)
    with pytest.raises(TryAgain, match="on mx0, mx2, spam/note"):
        cluster.worker(1).config.set("spam/note", None)

    upgrade(cluster, 2)
    new.set("spam/threshold", 60.5)
    assert cluster.worker(2).config.load("spam", Settings2, version=2, consistency="linearizable").threshold == 60.5


def test_large_type_can_be_widened_during_an_upgrade(cluster):
    def zones(count):
        names = tuple(f"zone-{number:022}" for number in range(count))
        return make_dataclass("Zones", [("zone", Literal[names], names[0])])

    cluster.worker(1).config.register("zones", zones(1_300))  # It takes more than half of the room for a type.
    upgrade(cluster, 0)
    assert cluster.worker(0).config.register("zones", zones(1_301), version=2) == 2


@pytest.mark.nightly
def test_host_that_has_missed_the_dismantling_is_standalone_once_it_has_started():
    with Cluster(3, standalone=True, name="shop", mail=False) as cluster:
        first = cluster.client(0)
        for number in (1, 2):
            cluster.client(number).cluster.join(first.cluster.invite(f"mx{number}", ["127.0.0.1"]))
        cluster.kill(2)
        with pytest.raises(Incomplete, match="mx2"):
            first.cluster.dismantle("shop")
        cluster.start(2)
        assert cluster.client(2).cluster.state() == "standalone"


def test_name_with_an_underscore_is_refused_with_the_rule(tmp_path):
    standalone = Standalone(cluster="shop", node="mail_gw03", listen="127.0.0.1:9777")
    with pytest.raises(Rejected, match="letters, digits, dots and hyphens"):
        Service(tmp_path / "data", standalone=standalone).form()
