"""The features of 1.0 need no member's consent, and no call fails because they are not enabled yet."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, Unavailable
from raftcluster.internal import limits
from raftcluster.membership.state.features import BASELINE
from raftcluster.objects import Counter
from raftcluster.testing import Cluster
from tests.released import releases
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports
from tests.support.program import FEATURES

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LATER = {*FEATURES} - BASELINE


class Visits(Counter, name="visits"): ...


def add_in_batch(node: Node) -> None:
    batch = Visits(node, deadline=PATIENCE_SECONDS).add.batch()
    batch.add(1)
    assert batch.call() == [1]


CALLS: list[Callable[[Node], object]] = [
    add_in_batch,
    lambda node: node.greylist.configure({"delay": 5, "spf": "off"}),
    lambda node: node.greylist.lists.add("allow", "client-name", "/partner/"),
    lambda node: node.members.prefer([]),
    lambda node: node.quarantine.configure({"when_full": "evict"}),
]
"""Calls that a cluster without the baseline rejects."""


def stopped_old_cluster() -> Cluster:
    """Return three stopped members that have reported no feature."""
    with older_version(*FEATURES):
        cluster = Cluster(3, Visits, replay=False)
    for number in range(3):
        cluster.stop(number)
    return cluster


def open_at_once(path: Path) -> Node:
    return Node.open(path, machines=[Visits()], ready_seconds=0)


def test_baseline_is_what_1_0_supports() -> None:
    assert {*releases.features("1.0.0")} == BASELINE


@pytest.mark.parametrize("mail", [True, False])
def test_founder_has_its_features_when_it_opens_and_audits_no_upgrade(tmp_path: Path, mail: bool) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]), mail=mail)
    expected = {name for name in FEATURES if mail or not ("greylist" in name or "quarantine" in name)}
    with Node.open(tmp_path / "mx0", features=["shop.coupons"]) as node:
        assert enabled_features(node) == {*expected, "shop.coupons"}
        assert [change.action for change in node.members.log()] == ["init"]


def test_founder_with_an_empty_product_enables_its_features(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(tmp_path / "mx0", product="") as node:
        assert enabled_features(node) == {*FEATURES}


def test_calls_that_wait_for_the_first_leader_succeed_with_a_member_down() -> None:
    cluster = stopped_old_cluster()
    paths = [cluster.path(number) for number in range(3)]
    try:
        with open_at_once(paths[0]) as first, ThreadPoolExecutor(len(CALLS)) as pool:
            with pytest.raises(Unavailable, match="no leader took the request"):
                first.greylist.configure({"delay": 7}, deadline=0.1)
            calls = [pool.submit(call, first) for call in CALLS]
            eventually(lambda: first._replica.outbox.commands >= len(CALLS) - 1, what="the calls are waiting")
            with open_at_once(paths[1]) as second:
                second.wait_ready(PATIENCE_SECONDS)
                assert enabled_features(second) == BASELINE
                for call in calls:
                    call.result()
                assert {each.name: each.missing for each in second.members.features() if not each.enabled} == {
                    name: ["mx2"] for name in LATER
                }
                assert not [each for each in second.members.log() if each.action == "upgrade" and "mx2" in each.subject]
    finally:
        cluster.close()


@pytest.mark.parametrize("call", CALLS)
def test_first_call_in_a_new_cluster_succeeds(tmp_path: Path, call: Callable[[Node], object]) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with open_at_once(tmp_path / "mx0") as node:
        call(node)
        assert enabled_features(node) >= BASELINE


def test_linked_member_that_does_not_report_stops_no_other_command(monkeypatch: pytest.MonkeyPatch) -> None:
    with older_version(*FEATURES):
        cluster = Cluster(2, Visits, replay=False)
    with cluster:
        cluster.stop(0)
        monkeypatch.setattr(limits, "CALL_SECONDS", 1.0)
        node = cluster.start(0)
        mail = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
        assert node.greylist.check(**mail, deadline=PATIENCE_SECONDS).reason == "new"
        assert not enabled_features(node)
