"""A call that needs a feature works with any quorum, unless a member runs a version without the feature."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, TryAgain
from raftcluster.membership.api import FEATURE_TIMEOUT, Members
from raftcluster.objects import Counter
from raftcluster.testing import Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports
from tests.support.program import FEATURES

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Visits(Counter, name="visits"): ...


def add_in_batch(node: Node, deadline: float = PATIENCE_SECONDS) -> None:
    batch = Visits(node, deadline=deadline).add.batch()
    batch.add(1)
    batch.call()


def shorten_the_delay(node: Node) -> None:
    """Only a greylist that is in use needs a feature for this."""
    node.greylist.configure({"delay": 100, "lab": False})
    node.greylist.check(
        client="192.0.2.7", sender="a@example.net", recipient="b@example.org", deadline=PATIENCE_SECONDS
    )
    node.greylist.configure({"delay": 5})


CALLS: dict[str, Callable[[Node], object]] = {
    "raftcluster.batches": add_in_batch,
    "raftcluster.greylist-any-delay": shorten_the_delay,
    "raftcluster.greylist-dns": lambda node: node.greylist.configure({"spf": "off", "exempt_roles": False}),
    "raftcluster.greylist-free-texts": lambda node: node.greylist.configure({"text": "Please try again"}),
    "raftcluster.greylist-inherited": lambda node: node.greylist.configure({"inherited": "postgrey/24/64/9"}),
    "raftcluster.greylist-list-files": lambda node: node.greylist.lists.add("allow", "client-name", "/partner/"),
    "raftcluster.greylist-senders": lambda node: node.greylist.configure({"known_senders": "domain"}),
    "raftcluster.observers": lambda node: node.members.invite("web1", observer=True),
    "raftcluster.preferred-leaders": lambda node: node.members.prefer(["mx0", "mx1"]),
    "raftcluster.quarantine-upkeep": lambda node: node.quarantine.configure({"when_full": "evict"}),
    "raftcluster.rename-member": lambda node: node.members.rename("mx2", "mail2"),
    "raftcluster.rename-product": lambda node: node.members.rename_product("gateway/1.0"),
}
"""For each feature that a call can be refused for, one such call."""
NEVER_REFUSED = {
    "raftcluster.config-pieces",
    "raftcluster.greylist-paced-expiry",
    "raftcluster.greylist-training",
    "raftcluster.id-per-command",
    "raftcluster.migrations",
    "raftcluster.pinned-commands",
}
"""The features without which the nodes keep to an earlier rule."""


def upgrade(cluster: Cluster, *numbers: int) -> None:
    for number in numbers:
        cluster.stop(number)
        cluster.start(number)


@pytest.fixture(scope="module")
def two_of_three(real_nodes: None) -> Iterator[Node]:
    """A node of a cluster that has lost a host right after it was formed."""
    cluster = Cluster(3, Visits, replay=False)
    try:
        cluster.kill(2)
        cluster.leader()
        yield cluster[0]
    finally:
        cluster.close()


@pytest.fixture(scope="module")
def beside_an_old_member(real_nodes: None) -> Iterator[Node]:
    """An upgraded node of a cluster in which only mx2 lacks the features."""
    with older_version(*CALLS):
        cluster = Cluster(3, Visits, replay=False)
    with cluster:
        upgrade(cluster, 0, 1)
        yield cluster[0]


def test_every_feature_has_a_case() -> None:
    assert sorted([*CALLS, *NEVER_REFUSED]) == sorted(FEATURES)


@pytest.mark.parametrize("feature", FEATURES)
def test_feature_can_be_used_with_two_of_three_hosts(two_of_three: Node, feature: str) -> None:
    assert feature in enabled_features(two_of_three)
    if feature in CALLS:
        CALLS[feature](two_of_three)


@pytest.mark.parametrize("feature", CALLS)
def test_refusal_names_the_member_that_lacks_the_feature(
    beside_an_old_member: Node, monkeypatch: pytest.MonkeyPatch, feature: str
) -> None:
    monkeypatch.setitem(Members.enable_feature.__kwdefaults__, "deadline", 0.0)
    call = partial(add_in_batch, deadline=FEATURE_TIMEOUT) if CALLS[feature] is add_in_batch else CALLS[feature]
    with pytest.raises(TryAgain, match=f"{feature} is not supported by all members yet; missing: mx2") as caught:
        call(beside_an_old_member)
    assert (caught.value.code, caught.value.subject) == ("feature-missing", "mx2")
    assert "upgrade mx2" in caught.value.remedy


@pytest.mark.parametrize("mail", [True, False])
def test_founder_has_its_features_when_it_opens_and_audits_no_upgrade(tmp_path: Path, mail: bool) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]), mail=mail)
    expected = {name for name in FEATURES if mail or not ("greylist" in name or "quarantine" in name)}
    with Node.open(tmp_path / "mx0", features=["shop.coupons"]) as node:
        assert enabled_features(node) == {*expected, "shop.coupons"}
        assert [change.action for change in node.members.log()] == ["init"]


def test_upgrade_of_the_last_member_enables_all_features_in_one_audit_entry() -> None:
    added = sorted({*FEATURES} - {"raftcluster.observers"})
    with older_version(*added):
        cluster = Cluster(2, Visits, observers=1, replay=False)
    with cluster:
        upgrade(cluster, 0, 1)
        assert enabled_features(cluster[0]) == {"raftcluster.observers"}
        upgrade(cluster, 2)
        eventually(lambda: enabled_features(cluster[0]) == {*FEATURES})
        upgrades = [change.subject for change in cluster[0].members.log() if change.action == "upgrade"]
        assert upgrades == [f"{cluster[2].name}; enabled: {', '.join(added)}"]
