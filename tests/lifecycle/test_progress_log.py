"""A program that passes no `progress` finds the warnings in its log."""

import socket

import pytest

import raftcluster
from raftcluster.testing import Cluster


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_join_logs_that_its_port_is_taken(tmp_path, caplog):
    with Cluster(1) as cluster, socket.create_server(("127.0.0.1", 0)) as taken:
        member = cluster[0].members.get(cluster[0].id)
        token = str(cluster[0].members.invite("late"))
        raftcluster.join(
            tmp_path / "late", address=(member.host, member.port), token=token, node="late", listen=taken.getsockname()
        )
        cluster[0].members.remove("late")
    warnings = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert any("would not be able to start" in each for each in warnings)
