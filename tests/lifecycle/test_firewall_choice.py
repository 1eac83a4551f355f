"""A firewall setting that has no effect causes a warning. The tests with nftables are in tests/e2e."""

import pytest

import raftcluster
from tests.support.helpers import free_ports


@pytest.mark.slow
def test_enabling_the_firewall_on_a_loopback_node_warns_that_it_has_no_effect(tmp_path):
    raftcluster.init(tmp_path / "node", cluster="mail", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    warnings = []
    raftcluster.set_firewall(tmp_path / "node", True, progress=warnings.append)
    assert warnings == ["the firewall stays off, because the node listens on 127.0.0.1, which other hosts cannot reach"]
