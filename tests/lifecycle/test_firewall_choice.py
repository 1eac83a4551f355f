"""The choice of a firewall outlasts a time on loopback. The tests with nftables are in tests/e2e."""

import pytest

import raftcluster
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.storage.directory import DataDirectory
from tests.support.helpers import free_ports

pytestmark = pytest.mark.slow

PUBLIC = ("192.0.2.1", 9777)


def init(path, **options):
    raftcluster.init(path, cluster="mail", node="mx1", listen=("127.0.0.1", *free_ports(1)), **options)


def stored(path):
    with DataDirectory.open(path) as directory:
        return directory.read_node()


@pytest.fixture
def working_nft(monkeypatch):
    monkeypatch.setattr(Nft, "ruleset", lambda self: [])
    monkeypatch.setattr(Nft, "digest", lambda self, but: "digest")


@pytest.mark.usefixtures("working_nft")
@pytest.mark.parametrize("at_init", [True, False])
@pytest.mark.parametrize("later", [True, False, None])
def test_latest_choice_applies_when_the_node_leaves_loopback(tmp_path, at_init, later):
    init(tmp_path, firewall=at_init)
    if later is not None:
        raftcluster.set_firewall(tmp_path, later)
    raftcluster.readdress(tmp_path, ("127.0.0.2", 9777))
    assert not stored(tmp_path)["firewall"]
    raftcluster.readdress(tmp_path, PUBLIC)
    assert stored(tmp_path)["firewall"] == (at_init if later is None else later)


@pytest.mark.usefixtures("working_nft")
@pytest.mark.parametrize(("host", "has_table"), [("127.0.0.1", True), ("192.0.2.2", False)])
def test_directory_without_the_choice_gets_the_default_only_on_loopback(tmp_path, host, has_table):
    init(tmp_path)
    node = stored(tmp_path)
    del node["wants_firewall"]
    with DataDirectory.open(tmp_path) as directory:
        directory.write_node({**node, "listen": [host, 9777]})
    raftcluster.readdress(tmp_path, PUBLIC)
    assert stored(tmp_path)["firewall"] == has_table


@pytest.mark.usefixtures("working_nft")
def test_node_has_no_table_while_it_is_back_on_loopback(tmp_path, monkeypatch):
    removed = []
    monkeypatch.setattr(Nft, "remove_table", lambda self, node_id, port, before: removed.append((node_id, port)))
    init(tmp_path)
    raftcluster.readdress(tmp_path, PUBLIC)
    raftcluster.readdress(tmp_path, ("127.0.0.1", 9778))
    assert removed == [(stored(tmp_path)["node_id"], PUBLIC[1])]
    assert not stored(tmp_path)["firewall"]
    raftcluster.readdress(tmp_path, PUBLIC)
    assert stored(tmp_path)["firewall"]


def test_node_does_not_leave_loopback_if_it_cannot_have_its_firewall(tmp_path, monkeypatch):
    monkeypatch.setattr("raftcluster.hosts.firewall.nft.shutil.which", lambda *_, **__: None)
    init(tmp_path)
    before = stored(tmp_path)
    with pytest.raises(raftcluster.Refusal, match=r"nftables.*set_firewall"):
        raftcluster.readdress(tmp_path, PUBLIC)
    assert stored(tmp_path) == before
    raftcluster.set_firewall(tmp_path, False)
    raftcluster.readdress(tmp_path, PUBLIC)
