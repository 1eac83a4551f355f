"""Operating a small site: two mail servers with an arbiter, quorum loss, renaming, and startup errors."""

import json
import shutil
import socket
import time
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Node
from raftcluster.cli.main import main
from raftcluster.errors import AddressInUse, MissingPrivilege, Rejected
from raftcluster.mail.greylist.verdict import Verdict
from tests.support.clusters import Cluster, join_with_retries
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def check(node: Node, number: int, deadline: float = 30.0) -> Verdict:
    recipient = f"r{number}@example.org"
    return node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient=recipient, deadline=deadline)


@pytest.mark.slow
def test_two_servers_with_an_arbiter_tolerate_one_server_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.node.arbiter.ARBITER_RETRY_SECONDS", 0.1)
    with Cluster(tmp_path, 2) as cluster:
        first = cluster.nodes[0]
        how = {"address": first._mesh.address, "token": first.members.invite("vote"), "node": "vote"}
        join_with_retries(cluster.path(2), **how, listen=("127.0.0.1", *free_ports(1)), arbiter=True)
        cluster.start(2)
        eventually(lambda: len(first.status()["voters"]) == 3 and cluster.settled())
        eventually(lambda: first.status()["arbiters"] == ["vote"])

        cluster.stop(1)
        assert not check(first, 0).degraded
        cluster.stop(0)
        second = cluster.start(1)  # Only the arbiter has the check, so it is elected.
        assert check(second, 0).seconds_left
        assert second.greylist.stats()["records"] == 1
        eventually(lambda: second.status()["role"] == "leader", what="the arbiter passes leadership on")

        cluster.stop(2)
        eventually(lambda: (outage := second._runtime.outages.current) and not outage.can_elect)
        began = time.monotonic()
        assert all(check(second, number, 2.0).degraded for number in range(30))
        assert time.monotonic() - began < PATIENCE_SECONDS, "it takes less than a second; a minute if each check waits"
        cluster.start(0)
        assert not check(second, 11).degraded


@pytest.mark.slow
def test_renamed_member_keeps_its_settings(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster:
        first, before = cluster.nodes[0], cluster.nodes[2]
        shutil.copy(cluster.path(2) / "node.json", tmp_path)
        first.config.set("smtp/banner", "two", node="mx2")
        for name, code in (("MX1", "name-taken"), ("a b", "bad-name")):
            with pytest.raises(Rejected) as caught:
                first.members.rename("mx2", name)
            assert caught.value.code == code
        assert first.members.rename("MX2", "Mail2.", author="ann").node_id == before.id
        assert ("rename", "mx2 to mail2", "ann") in [(c.action, c.subject, c.author) for c in first.members.log()]
        eventually(lambda: "member-renamed" in first._directory.events.read_text())
        eventually(lambda: before._directory.read_node()["name"] == "mail2")
        assert "renamed to mail2" in str(before.status()["warnings"])
        assert before.config.get("smtp/banner") == "two"
        cluster.stop(2)
        after = cluster.start(2)
        assert (after.name, after.config.get("smtp/banner")) == ("mail2", "two")

        cluster.stop(2)
        shutil.copy(tmp_path / "node.json", cluster.path(2))
        with pytest.raises(Rejected, match=r"belongs to mail2.*--node"):
            raftcluster.rejoin(cluster.path(2))
        assert raftcluster.rejoin(cluster.path(2), node="mail2").node == "mail2"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    words = ["init", "--json", "--name", "mail", "--node", "MX3.", "--listen", f"127.0.0.1:{free_ports(1)[0]}"]
    assert json.loads(CliRunner().invoke(main, ["-C", str(tmp_path / "data"), *words]).stdout)["node"] == "mx3"
    return tmp_path / "data"


@pytest.mark.slow
def test_node_names_are_case_insensitive(data: Path) -> None:
    with raftcluster.Service(data, policy="inet:127.0.0.1:0", arbiter=True, ready_seconds=60) as service:
        assert service.postfix_line is None
        for words in ("config set a/b 1 --node MX3", "members rename MX3 Vote", "status"):
            result = CliRunner().invoke(main, ["-C", str(data), *words.split()])
            assert result.exit_code == 0, result.output
        assert "(arbiter)" in result.stdout
        eventually(lambda: service.node._directory.read_node()["name"] == "vote", what="the name is stored")
    with Node.open(data) as node:
        assert (node.name, node.is_arbiter, node.config.get("a/b")) == ("vote", True, 1)


def test_preferred_leader_can_be_set_and_cleared(data: Path) -> None:
    def command(words: str, exit_code: int = 0) -> str:
        result = CliRunner().invoke(main, ["-C", str(data), *words.split()])
        assert result.exit_code == exit_code, result.output
        return result.output

    with raftcluster.Service(data, policy="inet:127.0.0.1:0", arbiter=True, ready_seconds=60):
        assert "or --none" in command("members prefer", 2)
        assert "or --none" in command("members prefer mx3 --none", 2)
        assert "mx4 is not a member" in command("members prefer mx4", Rejected.exit_code)
        assert command("members prefer MX3 --reason nearest") == "preferred as the leader: mx3\n"
        assert "voter (preferred)" in command("members")
        assert "mx3 is preferred, but arbiters and observers cannot lead" in command("status")
        assert "nearest" in command("audit")
        assert command("members prefer --none") == "preferred as the leader: no member\n"
        assert "preferred" not in command("status")


def test_unusable_listen_address_is_not_persisted(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)
    before = (data / "node.json").read_text()
    with socket.create_server(("127.0.0.1", 0)) as busy:
        for address in ("198.51.100.7:22060", f"127.0.0.1:{busy.getsockname()[1]}"):
            result = CliRunner().invoke(main, ["-C", str(data), "serve", "--policy", "none", "--listen", address])
            assert result.exit_code == AddressInUse.exit_code
            assert address in result.stderr
            assert (data / "node.json").read_text() == before


def test_wildcard_address_is_not_advertised(data: Path) -> None:
    raftcluster.set_firewall(data, False)
    raftcluster.readdress(data, "0.0.0.0:9778")
    assert json.loads((data / "node.json").read_text())["advertise"] == ["127.0.0.1", 9778]


def test_opening_a_node_fixes_insecure_file_permissions(
    data: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    Node.open(data).close()
    for name in ("web/secret", "web/key.pem", "destroyed/former.events.log"):
        (data / name).parent.mkdir(exist_ok=True)
        (data / name).touch()
    own, foreign = list(data.rglob("*")), data / "notes"
    foreign.touch()
    (data / "local" / "link").symlink_to(foreign)
    for each in (*own, foreign):
        each.chmod(0o755)

    def refuse(*_: object) -> None:
        raise PermissionError(1, "Operation not permitted")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "chmod", refuse)
        with pytest.raises(MissingPrivilege, match=r"node\.key.*chmod -R"):
            Node.open(data)
    Node.open(data).close()
    assert [each for each in own if each.exists() and each.stat().st_mode & 0o007] == []
    assert {each.stat().st_mode & 0o777 for each in data.rglob("*.key")} == {0o600}
    assert foreign.stat().st_mode & 0o777 == 0o755
    assert "certs rotate" in caplog.text
    assert "web revoke" in caplog.text
