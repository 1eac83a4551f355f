"""A node detects that its host has lost the advertised address, and does not mistake NAT for such a loss."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import raftcluster
from raftcluster.internal.system.launcher import Launcher
from raftcluster.node.alarms.obstacles import LostAddress, announce_address
from raftcluster.node.alarms.own_address import OwnAddress
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets

pytestmark = pytest.mark.slow

Boot = Callable[[str, str], LostAddress | None]


@pytest.fixture
def boot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Boot]:
    """Start with the host's real address and the one that its name leads to, and return what the node finds."""
    raftcluster.init(tmp_path / "data", cluster="test", node="mx1", listen=("127.0.0.1", 1), mail=False)

    def boot(real: str, named: str) -> LostAddress | None:
        monkeypatch.setattr(sockets, "addresses", lambda host: [named])
        monkeypatch.setattr(sockets, "is_local", lambda address: address == real)
        monkeypatch.setattr(sockets, "source", lambda address: real)
        own = OwnAddress(directory, directory.read_node())
        own.look(("mx1.example.org", 9777), ["mx2.example.org"])
        return own.lost

    with DataDirectory.open(tmp_path / "data") as directory:
        yield boot


def test_ip_address_change_is_reported_until_dns_is_updated(boot: Boot) -> None:
    assert boot("192.0.2.1", "192.0.2.1") is None
    assert boot("192.0.2.31", "192.0.2.1") == (("mx1.example.org", 9777), "192.0.2.1", "192.0.2.31")
    assert boot("192.0.2.31", "192.0.2.31") is None


def test_ip_address_change_behind_nat_is_not_reported(boot: Boot) -> None:
    assert boot("10.0.0.1", "192.0.2.1") is None
    assert boot("10.0.0.2", "192.0.2.1") is None


def test_node_suggests_advertising_its_new_address_after_an_ip_change() -> None:
    step = announce_address(Launcher("mx1"), "mx1", LostAddress(("192.0.2.1", 9777), "192.0.2.1", "192.0.2.31"))
    change, restart = step.alternatives[0].commands
    assert "RAFTCLUSTER_ADVERTISE=192.0.2.31:9777" in change.text
    assert restart.line == "systemctl restart raftcluster"
    assert step.to_value()["command"] == ""
