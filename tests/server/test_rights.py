"""Every call on every socket has the rights that docs/background/security.md states.

The peer credentials are faked here. tests/e2e/test_operators.py has real users.
"""

import os
from contextlib import ExitStack, closing

import pytest

from raftcluster import Client, MissingPrivilege, RaftclusterError, Worker
from raftcluster.server.call_server import offered_calls
from raftcluster.server.control_server import GroupServer
from raftcluster.testing import Cluster
from raftcluster.transport import sockets
from tests.server.expected_rights import OTHER_USER, RIGHTS
from tests.support.builders import make_control_server

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, replay=False) as running:
        yield running


@pytest.fixture
def clients(cluster, tmp_path, monkeypatch):
    """A client of each socket, whose user is neither root nor the node's."""
    monkeypatch.setattr(sockets, "peer_credentials", lambda transport: (os.getpid(), OTHER_USER, OTHER_USER))
    servers = {right: GroupServer(cluster[0], tmp_path, right, os.getgid()) for right in ("read", "change")}
    servers["control"] = make_control_server(cluster[0], tmp_path / "control.sock")
    with ExitStack() as running:
        for server in servers.values():
            running.enter_context(closing(server)).start()
        worker = running.enter_context(Worker(cluster.worker(0).path))
        yield {"workers": worker, **{name: Client(server.path) for name, server in servers.items()}}


def is_admitted(client, call: str) -> bool:
    """Make the call with an argument that none takes, so that it does nothing even if it is admitted."""
    with pytest.raises(RaftclusterError) as caught:
        client.call(call, no_such_argument="x")
    return not isinstance(caught.value, MissingPrivilege) and "there is no method" not in caught.value.message


@pytest.mark.slow
def test_each_socket_allows_only_the_calls_permitted_for_its_group(cluster, clients):
    expected = {call: {"control", *groups.split()} for groups, calls in RIGHTS.items() for call in calls.split()}
    found = {call: {name for name in clients if is_admitted(clients[name], call)} for call in offered_calls(cluster[0])}
    assert found == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("group", "author"), [("workers", f"root (uid {OTHER_USER})"), ("change", f"uid {OTHER_USER}")]
)
def test_audit_log_records_the_real_user_id(cluster, clients, tmp_path, group, author):
    client = clients[group]
    client.config.set("a/b", group, author="root")
    client.greylist.configure({"text": group}, author="root")
    client.greylist.lists.add("allow", "sender", f"{group}@example.net", author="root")
    cluster[0].greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    (tmp_path / "export").write_text("".join(client.greylist.records.export()))
    client.greylist.records.load(tmp_path / "export", author="root")
    client.quarantine.configure({"retention": f"{len(group)}d"}, author="root")
    authors = [each.author for each in cluster[0].audit()]
    assert authors.count(author) == 5
    assert "root" not in authors
