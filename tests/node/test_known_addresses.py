"""A node stores the addresses of the members' names. `tests/e2e/test_dns_outage.py` has real outages."""

import json
import socket
import threading

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.node import known_addresses
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import resolver, sockets
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


def test_addresses_survive_a_restart_and_are_forgotten_with_their_member(tmp_path, monkeypatch):
    names = {"mx1.test": "127.0.0.1", "mx2.test": "127.0.0.1"}
    real = socket.getaddrinfo

    def resolve_without_dns(host, port, *, type, flags):
        return real(names.get(host, host), port, type=type, flags=flags | socket.AI_NUMERICHOST)

    def stored_names(path):
        return set(DataDirectory.look(path).read_node().get("known_addresses", ()))

    monkeypatch.setattr(socket, "getaddrinfo", resolve_without_dns)
    monkeypatch.setattr("raftcluster.node.alarms.monitor.LOOKUP_AGAIN_SECONDS", 0.0)
    one, two = tmp_path / "mx1", tmp_path / "mx2"
    address, other_address = zip(names, free_ports(2), strict=True)
    raftcluster.init(one, cluster="test", node="mx1", listen=address, firewall=False)
    with Node.open(one) as first:
        token = str(first.members.invite("mx2"))
        raftcluster.join(two, address=address, token=token, node="mx2", listen=other_address, firewall=False)
        with Node.open(two):
            eventually(lambda: len(first.status()["voters"]) == 2 and first.certs.show().pending is None)
            eventually(lambda: stored_names(one) == stored_names(two) == set(names))

    names.clear()
    with Node.open(one, ready_seconds=0) as first, Node.open(two) as second:
        second.config.set("quorum", "kept")
        assert stored_names(one) == {"mx1.test", "mx2.test"}

        first.members.remove("mx2", force=True)
        eventually(lambda: stored_names(one) == {"mx1.test"})


@pytest.mark.parametrize("known", [None, 5, "text", [1], {"a": None}, {"a": "::1"}, {"a": [1]}, {"a": ["text"]}])
def test_malformed_addresses_are_ignored(known):
    assert known_addresses.stored({"known_addresses": known}) == {}


@pytest.mark.parametrize("known", [{"localhost": ["127.0.0.2"]}, "malformed"])
def test_node_listens_on_its_current_address_despite_slow_dns(tmp_path, monkeypatch, known):
    def look_up_slowly(host):
        threading.Event().wait(0.1)
        return ["127.0.0.1"]

    (port,) = free_ports(1)
    path = tmp_path / "mx1"
    raftcluster.init(path, cluster="test", node="mx1", listen=("localhost", port), firewall=False)
    facts = path / "node.json"
    facts.write_text(json.dumps(json.loads(facts.read_text()) | {"known_addresses": known}))
    monkeypatch.setattr(resolver, "ANSWER_SECONDS", 0.0)
    monkeypatch.setattr(sockets, "look_up", look_up_slowly)
    with Node.open(path), socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", port)) == 0
