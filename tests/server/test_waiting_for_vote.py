"""A `Service` counts as started only when its node votes, so that another host may then be stopped."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftcluster import Service
from raftcluster.assembly.client import Client
from raftcluster.membership.changes import promotion
from raftcluster.server import service as core_service
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.helpers import free_ports
from tests.support.served import retried

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

WARNING = "is not a voter yet"


@pytest.fixture(autouse=True)
def patient_services(monkeypatch):
    monkeypatch.setattr(core_service, "PROMOTION_SECONDS", SECONDS)


@pytest.fixture
def without_promotions(monkeypatch):
    monkeypatch.setattr(promotion, "decide", lambda view, local: [])


def service_of(cluster, number):
    return Service(cluster.path(number), policy=None, nameservers="none")


def join(cluster, number, **role):
    """Have a further host join, and return its service, which is not started yet."""
    first = cluster.nodes[0]
    name = f"mx{number}"
    token = first.members.invite(name, **role)
    listen = ("127.0.0.1", free_ports(1)[0])
    join_with_retries(cluster.path(number), address=first._mesh.address, token=token, node=name, listen=listen)
    return service_of(cluster, number)


def test_cluster_survives_losing_its_first_node_right_after_two_others_join(tmp_path):
    with Cluster(tmp_path, 1) as cluster, join(cluster, 1) as second, join(cluster, 2) as third:
        assert len(third.node.status()["voters"]) == 3
        cluster.stop(0)
        assert second.node.config.set("a/b", 1, deadline=SECONDS) == 1


def test_service_startup_waits_until_the_node_is_a_voter_again(tmp_path):
    with Cluster(tmp_path, 2) as cluster:
        assert cluster.nodes[1].give_up_vote()
        cluster.stop(1)
        with service_of(cluster, 1) as service:
            assert service.node.id in service.node.status()["voters"]


def test_voter_starts_without_a_quorum(tmp_path, caplog):
    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(0)
        cluster.stop(1)
        with service_of(cluster, 1):
            assert WARNING not in caplog.text


def test_observer_starts_without_waiting_for_promotion(tmp_path, caplog):
    with Cluster(tmp_path, 1) as cluster, join(cluster, 1, observer=True) as service:
        assert service.node.members.get("mx1").role == "observer"
        assert WARNING not in caplog.text


@pytest.mark.usefixtures("without_promotions")
def test_service_starts_with_a_warning_if_it_is_not_promoted_to_voter(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(core_service, "PROMOTION_SECONDS", 0.1)
    with Cluster(tmp_path, 1) as cluster, join(cluster, 1):
        assert f"mx1 {WARNING}" in caplog.text


@pytest.mark.usefixtures("without_promotions")
def test_learner_stays_responsive_while_waiting_for_promotion(tmp_path, caplog):
    with Cluster(tmp_path, 1) as cluster, ExitStack() as running, ThreadPoolExecutor(1) as pool:
        service = join(cluster, 1)
        entry = pool.submit(running.enter_context, service)
        client = Client(cluster.path(1) / "control.sock", timeout=SECONDS)
        assert retried(client.status, "the status")["role"] == "learner"
        assert not entry.done()
        service.stop()
        assert entry.result().wait(deadline=0)
        assert WARNING not in caplog.text
