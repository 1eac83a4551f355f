"""Secrets are redacted for the read group. tests/e2e/test_operators.py tests the permissions of real users."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from raftcluster.assembly.client import Client
from raftcluster.server.control_server import GroupServer
from tests.support.local_node import LocalNode

ZONES = "{}.zen.dq.example, bl.example"
KEY = "a1b2c3d4e5f6g7h8i9j0k1l2m3"


@pytest.mark.parametrize(("right", "key"), [("read", "***"), ("change", KEY)])
def test_dnsbl_key_is_redacted_for_the_read_group(tmp_path: Path, right: str, key: str) -> None:
    node = LocalNode()
    node.greylist.configure({"dnsbl": ZONES.format(KEY)})
    with closing(GroupServer(node, tmp_path, right, os.getgid())) as server:
        server.start()
        client = Client(tmp_path / f"{right}.sock", timeout=60)
        assert client.greylist.settings().dnsbl == ZONES.format(key)
        assert client.greylist.settings_history()[0]["changes"] == {"dnsbl": ZONES.format(key)}
