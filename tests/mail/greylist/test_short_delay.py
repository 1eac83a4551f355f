"""Every cluster may have a greylist delay below a minute, once all members support that."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, Rejected
from raftcluster.mail.greylist.machine.settings import ANY_DELAY
from raftcluster.membership.api import FEATURE_TIMEOUT, Members
from tests.support.clusters import SECONDS, Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.mark.slow
def test_short_delay_is_rejected_until_all_members_support_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with older_version(ANY_DELAY):
        cluster = Cluster(tmp_path, 2, lab=False)
    with cluster:
        cluster.stop(0)
        cluster.start(0)
        first = cluster.nodes[0]
        assert first.greylist.check(**MAIL, deadline=SECONDS).action == "defer"
        monkeypatch.setitem(Members.enable_feature.__kwdefaults__, "deadline", FEATURE_TIMEOUT)
        with pytest.raises(Rejected, match=f"{ANY_DELAY} is not supported by all members yet; missing: mx1") as caught:
            first.greylist.configure({"delay": 5})
        assert caught.value.code == "feature-missing"
        assert "upgrade" in caught.value.remedy
        eventually(cluster.settled, SECONDS, "both have applied all")
        assert [node.greylist.settings().delay for node in cluster.nodes.values()] == [180, 180]
        first.verify().check()

        cluster.stop(1)
        cluster.start(1)
        eventually(lambda: ANY_DELAY in enabled_features(first), SECONDS, "it is enabled")
        cluster.nodes[1].greylist.configure({"delay": 5})
        eventually(cluster.settled, SECONDS, "both have applied all")
        assert [node.greylist.settings().delay for node in cluster.nodes.values()] == [5, 5]
        assert first.status()["warnings"]
        first.verify().check()


@pytest.mark.slow
@pytest.mark.parametrize("lab", [True, False])
def test_new_cluster_allows_a_very_short_greylist_delay(tmp_path: Path, lab: bool) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]), lab=lab)
    with Node.open(tmp_path / "mx0") as node:
        assert node.status()["lab"] is lab
        assert (node.greylist.settings().lab, node.greylist.settings_revision()) == (lab, int(lab))
        node.greylist.configure({"delay": 1})
        assert node.greylist.check(**MAIL).action == "defer"
        node.greylist.configure({"delay": 100, "lab": False})
        node.greylist.configure({"delay": 2})
        assert node.greylist.settings(consistency="linearizable").delay == 2
        with pytest.raises(Rejected, match=r"does not support the feature raftcluster\.typo"):
            node.members.enable_feature("raftcluster.typo")
