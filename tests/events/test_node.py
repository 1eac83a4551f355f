"""The lifecycle events of a real node. `raftcluster events` prints them even if the node is stopped."""

import json
import logging
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Node
from raftcluster.cli.main import main
from raftcluster.errors import Rejected, StorageRefusal, Unavailable
from raftcluster.events import log
from raftcluster.internal.concurrency.background import UNTIL_WOKEN
from raftcluster.node.auditor import Auditor
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


def names(path: Path) -> list[str]:
    return [each["event"] for each in raftcluster.read_events(path)]


def messages(path: Path, event: str) -> list[str]:
    return [each["message"] for each in raftcluster.read_events(path) if each["event"] == event]


def test_lifecycle_events_are_recorded_and_printed_by_the_cli(tmp_path: Path) -> None:
    path, port = tmp_path / "mx0", free_ports(1)[0]
    raftcluster.init(path, cluster="mail", node="mx0", listen=("127.0.0.1", port), product="mta/1.0")
    with pytest.raises(StorageRefusal, match="recorded anything"):
        names(path)
    with Node.open(path, product="mta/1.0") as node:
        eventually(lambda: "leader-changed" in names(path))
        token = node.members.invite("mx2.example.org")
        stranger = raftcluster.join
        with pytest.raises(Rejected) as caught:
            stranger(
                tmp_path / "mx1", address=node._mesh.address, token=str(token), node="mx1", listen=("127.0.0.1", 1),
                product="mta/1.0",
            )  # fmt: skip
        assert caught.value.code == "token-name"
        eventually(lambda: {"token-created", "join-refused"} <= set(names(path)))
    with Node.open(path, product="mta/1.0"):
        pass
    found = names(path)
    assert found[0] == "node-started"
    assert found[-1] == "node-stopped"
    assert found.count("node-started") == found.count("node-stopped") == 2
    assert found.count("token-created") == found.count("join-refused") == 1
    for secret in (str(token), token.secret.hex(), str(token).split(".")[2]):
        assert secret.encode() not in (path / "events.log").read_bytes()
    assert oct((path / "events.log").stat().st_mode)[-3:] == "600"
    run = CliRunner().invoke(main, ["-C", str(path), "events", "--json"])
    records = [json.loads(line) for line in run.stdout.splitlines()]
    assert [each["event"] for each in records] == found
    assert records == list(log.read(path / "events.log"))
    shown = CliRunner().invoke(main, ["-C", str(path), "events", "--event", "join-refused"]).stdout
    assert shown.count("\n") == 1
    assert "was refused: token-name" in shown
    assert CliRunner().invoke(main, ["-C", str(tmp_path / "none"), "events"]).exit_code == 8


def test_join_and_removal_logs_identify_members_by_name(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "raftcluster")
    here, there = (("127.0.0.1", port) for port in free_ports(2))
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=here, advertise=here)
    with Node.open(tmp_path / "mx0") as first:
        token = str(first.members.invite("mx1"))
        raftcluster.join(tmp_path / "mx1", address=here, token=token, node="mx1", listen=there, advertise=there)
        with Node.open(tmp_path / "mx1") as second:
            eventually(lambda: "leader-changed" in names(tmp_path / "mx1"))
            eventually(lambda: "member-promoted" in names(tmp_path / "mx0"))
            first.members.remove("mx1")
            eventually(lambda: second.id not in first._mesh.peers and not first._mesh.links())
    assert any(line.startswith("link to mx1 is down") for line in caplog.messages)
    for node in (first, second):
        assert not [line for line in caplog.messages if node.id in line.replace(f"{node.name} ({node.id})", "")]


@pytest.mark.parametrize("origin", ["init", "restore"])
def test_audit_log_includes_changes_made_during_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, origin: str
) -> None:
    path, listen = tmp_path / "init", ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(path, cluster="mail", node="mx0", listen=listen)
    if origin == "restore":
        with Node.open(path) as node:
            node.config.set("inherited", 1)
            node.members.invite("mx8")
            node.backup(tmp_path / "backup")
        path = tmp_path / "restore"
        raftcluster.restore(path, tmp_path / "backup", node="mx0", listen=listen, firewall=False)

    with monkeypatch.context() as patched:
        patched.setattr(Auditor, "_step", lambda auditor: UNTIL_WOKEN)
        with Node.open(path) as node:
            node.config.set("first", 1)
            node.members.invite("mx1")
    with Node.open(path) as node:
        node.config.set("second", 2)
        eventually(lambda: "second" in " ".join(messages(path, "config-changed")))

    first, _ = messages(path, "config-changed")
    assert "first" in first
    [invitation] = messages(path, "token-created")
    assert "mx1" in invitation
    assert "member-joined" not in names(path)
    if origin == "init":
        creation, invitation = messages(path, "cluster-changed")
        assert "init mail" in creation
        assert "invite mx1" in invitation


@pytest.mark.parametrize("failures", [1, 100])
def test_read_timeout_at_startup_does_not_silently_drop_events(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, failures: int
) -> None:
    errors = [Unavailable("the tick thread is late")] * failures
    compare = Auditor._compare

    def fail_at_first(auditor: Auditor) -> None:
        if errors:
            raise errors.pop()
        compare(auditor)

    path = tmp_path / "mx0"
    raftcluster.init(path, cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with monkeypatch.context() as patched:
        patched.setattr(Auditor, "_compare", fail_at_first)
        patched.setattr(Auditor, "_step", lambda auditor: UNTIL_WOKEN)
        with Node.open(path) as node:
            node.config.set("first", 1)
    with Node.open(path) as node:
        node.config.set("second", 2)
        eventually(lambda: "second" in " ".join(messages(path, "config-changed")))

    if failures == 1:
        assert "first" in messages(path, "config-changed")[0]
    else:
        assert "events may lack the first changes: the tick thread is late" in caplog.text
