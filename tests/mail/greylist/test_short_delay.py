"""Every cluster may have a greylist delay below a minute."""

from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, Rejected
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.mark.slow
def test_new_cluster_allows_a_very_short_greylist_delay(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(tmp_path / "mx0") as node:
        node.greylist.configure({"delay": 1})
        assert node.greylist.check(**MAIL).action == "defer"
        node.greylist.configure({"delay": 100, "lab": False})
        node.greylist.configure({"delay": 2})
        assert node.greylist.settings(consistency="linearizable").delay == 2
        with pytest.raises(Rejected, match=r"does not support the feature raftcluster\.typo"):
            node.members.enable_feature("raftcluster.typo")
