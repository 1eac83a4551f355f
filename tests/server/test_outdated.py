"""A node and a client refuse each other below the oldest revision of the protocol, and say how to go on."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftcluster import Client, Mail, MissingPrivilege, Node, Unavailable, Worker, WorkerServer
from raftcluster.assembly.client import CommandLineClient
from raftcluster.calls import protocol
from raftcluster.lifecycle import host_teardown
from raftcluster.server import call_server
from raftcluster.server.control_server import ControlServer
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.helpers import eventually
from tests.support.raw_client import RawClient

pytestmark = pytest.mark.usefixtures("real_nodes")

OUTDATED = protocol.OLDEST_MINOR - 1
MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.fixture
def node(real_nodes: None) -> Iterator[Node]:
    with Cluster(1, replay=False) as cluster:
        yield cluster[0]


def serving(kind: type[WorkerServer | ControlServer], node: Node, path: Path) -> closing[WorkerServer | ControlServer]:
    server = make_control_server(node, path) if kind is ControlServer else kind(node, path)
    server.start()
    return closing(server)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [WorkerServer, ControlServer])
@pytest.mark.parametrize("minor", [None, OUTDATED])
def test_each_call_of_an_outdated_client_is_refused(node, tmp_path, caplog, kind, minor):
    with serving(kind, node, tmp_path / "s") as server:
        raw = RawClient(server.path, minor)
        raw.send()
        with raw:
            calls = [("config.set", {"key": "a", "value": 1}), ("config.watch", {}), ("unknown", {})]
            for number, (method, arguments) in enumerate(calls, 1):
                raw.send([number, method, arguments, None])
                answered, answer, described = raw.receive()
                assert (answered, answer) == (number, protocol.ERROR)
                error = protocol.revive(described)
                assert type(error) is MissingPrivilege
                assert "upgrade raftcluster for this client" in error.remedy
    assert node.config.keys() == []
    assert caplog.text.count("runs a release before 3.0") == 1


@pytest.mark.slow
def test_later_revisions_of_the_protocol_are_accepted(node, tmp_path, monkeypatch):
    monkeypatch.setattr(call_server, "MINOR", protocol.MINOR + 1)
    monkeypatch.setattr("raftcluster.calls.node_socket.MINOR", protocol.MINOR + 1)
    with serving(ControlServer, node, tmp_path / "s") as server:
        assert Client(server.path).config.keys() == []


@pytest.mark.slow
def test_client_refuses_an_outdated_node(node, tmp_path, monkeypatch):
    monkeypatch.setattr(call_server, "MINOR", OUTDATED)
    with serving(ControlServer, node, tmp_path / "s") as server:
        client = Client(server.path)
        for call in (
            lambda: client.config.set("a", 1),
            lambda: asyncio.run(client.config.aset("a", 1)),
            lambda: list(client.logs()),
        ):
            with pytest.raises(Unavailable, match=r"before 3\.0.*restart the node.*to 3\.0 first, or stop "):
                call()
        # The node is running, so `destroy --this-host` must neither wait for it to exit nor go on without it.
        destruction = CommandLineClient(server.path).host_destruction()
        with pytest.raises(Unavailable, match=r"before 3\.0.*run this command again"):
            host_teardown.call_if_running(tmp_path, lambda: destruction.destroy_this_host("", dry_run=True))
    assert node.config.keys() == []


@pytest.mark.slow
@pytest.mark.parametrize("action", ["pass", "defer"])
def test_worker_treats_an_outdated_node_as_down_until_it_is_upgraded(node, tmp_path, monkeypatch, action):
    node.greylist.configure({"on_unavailable": action})
    with Worker(tmp_path / "s", patience=0) as worker:
        with monkeypatch.context() as patch:
            patch.setattr(call_server, "MINOR", OUTDATED)
            with serving(WorkerServer, node, tmp_path / "s"):
                eventually(lambda: worker.greylist.check(**MAIL).action == action)
                verdicts = [
                    worker.greylist.check(**MAIL),
                    asyncio.run(worker.greylist.acheck(**MAIL)),
                    *worker.greylist.check_many([Mail(**MAIL)]),
                ]
                assert {(each.action, each.degraded) for each in verdicts} == {(action, True)}
                worker.maillog.write("antispam", "Deleted", subject="kept")
        assert node.greylist.stats()["records"] == 0
        with serving(WorkerServer, node, tmp_path / "s"):
            eventually(lambda: not worker.greylist.check(**MAIL).degraded)
            eventually(lambda: node.maillog.flush() and "kept" in [each.subject for each in node.maillog.read()])
