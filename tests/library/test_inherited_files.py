"""A program that the application starts inherits none of the node's files and sockets."""

import subprocess

import pytest

import raftcluster
from tests.support.helpers import PATIENCE_SECONDS, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def inherited():
    """Return the files that a child gets if, like that of `os.system`, it neither closes any nor runs fork hooks."""
    listing = subprocess.check_output(["find", "/proc/self/fd/", "-printf", "%f %l\n"], close_fds=False, text=True)
    return {line.partition(" ")[2] for line in listing.splitlines() if "/proc/" not in line and line[:2] != "1 "}


def test_child_process_inherits_no_node_file_descriptors(tmp_path):
    before = inherited()
    port, policy = free_ports(2)
    raftcluster.init(tmp_path / "data", cluster="mail", node="a", listen=("127.0.0.1", port))
    sockets = {"workers": tmp_path / "workers", "policy": f"inet:127.0.0.1:{policy}"}
    with (
        raftcluster.Service(tmp_path / "data", ready_seconds=PATIENCE_SECONDS, nameservers="none", **sockets),
        raftcluster.Worker(tmp_path / "workers") as worker,
    ):
        worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
        assert inherited() <= before
