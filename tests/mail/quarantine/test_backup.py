"""Held mail is restored intact from backups, and mail missing from a backup or a restored cluster is reported."""

import json
import shutil
import stat
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import BackupDamaged, BackupIncomplete, Node, Service
from raftcluster.cli.main import main
from raftcluster.lifecycle.backup.schedule import KEY
from raftcluster.mail.quarantine.copies import former_mail
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.quarantine_nodes import HOLDING, address, file_of, hold, message, restore
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

WITHOUT_MAIL = "held mail is not in the backup, only its envelopes (messages: 1)"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    raftcluster.init(tmp_path / "old", cluster="mail", node="mx1", listen=address())
    with Service(tmp_path / "old", policy=None, ready_seconds=60, **HOLDING) as service:
        yield service.node


def test_restored_mail_can_be_released_intact_from_another_host(node: Node, tmp_path: Path) -> None:
    held = {hold(node, content): content for content in (message("small"), message("large", 10_000))}
    file = tmp_path / "backup"
    written = run(node._directory.path, "backup", str(file))
    assert written.returncode == 0
    assert written.stderr == ""
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert "saved 2" in run(tmp_path, "backup", "verify", str(file)).stdout
    assert "warning" not in restore(tmp_path / "new", file)

    smtp = SmtpServer()
    with smtp, Node.open(tmp_path / "new", **HOLDING) as first:
        token = str(first.members.invite("second"))
        own = first.members.get(first.id)
        raftcluster.join(
            tmp_path / "second", address=(own.host, own.port), token=token, node="second", listen=address()
        )
        with Node.open(tmp_path / "second", release=("127.0.0.1", smtp.port), **HOLDING) as second:
            eventually(lambda: all(file_of(second, message_id).exists() for message_id in held))
            for message_id in held:
                second.quarantine.release(message_id, 1)
    assert [each.data for each in smtp.taken] == [content + b".\r\n" for content in held.values()]


def test_verify_and_restore_say_that_a_backup_was_made_without_mail(node: Node, tmp_path: Path) -> None:
    directory = node._directory.path
    hold(node, message("held"))
    file = tmp_path / "backup"
    assert run(directory, "backup", "--without-mail", str(file)).stderr == ""
    assert file.read_bytes().startswith(b"raftcluster backup 1\n")
    assert WITHOUT_MAIL in run(directory, "backup", "verify", str(file)).stderr
    assert WITHOUT_MAIL in restore(tmp_path / "new", file)


@pytest.mark.parametrize("way", ["client", "schedule", "remote schedule", "command", "schedule of 1.0"])
def test_backup_includes_held_mail_by_default(node: Node, tmp_path: Path, way: str) -> None:
    hold(node, message("held"))
    folder = tmp_path / "folder"
    folder.mkdir()
    client = raftcluster.Client(node._directory.path)
    ways = {
        "client": lambda: client.backup(folder / "a.mail.backup"),
        "schedule": lambda: node.backups.schedule(folder),
        "remote schedule": lambda: client.backups.schedule(str(folder)),
        "command": lambda: run(node._directory.path, "backup", "schedule", str(folder)),
        "schedule of 1.0": lambda: node.config.local.set(KEY, {"folder": str(folder), "every": 3600, "keep": 7}),
    }
    ways[way]()
    (file,) = eventually(lambda: [each for each in folder.glob("*.mail.backup") if each.stat().st_size])
    assert raftcluster.backup.verify(file).files["held messages"].saved == 1


def test_host_without_the_quarantine_backs_up_its_own_files_and_those_of_others(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=address())
    with Node.open(tmp_path / "mx1", ready_seconds=60, **HOLDING) as first:
        hold(first, message("held"))
    with Node.open(tmp_path / "mx1", ready_seconds=60) as first:
        assert first.backup(tmp_path / "own").files["held messages"].saved == 1
    with Node.open(tmp_path / "mx1", ready_seconds=60, **HOLDING) as first:
        own = first.members.get(first.id)
        token = str(first.members.invite("mx2"))
        raftcluster.join(tmp_path / "mx2", address=(own.host, own.port), token=token, node="mx2", listen=address())
        with Node.open(tmp_path / "mx2", ready_seconds=60) as second:
            assert second.backup(tmp_path / "fetched").files["held messages"].saved == 1
            first.close()
            with pytest.raises(BackupIncomplete):
                second.backup(tmp_path / "alone", consistency="local")


def test_backup_with_a_lost_message_is_written_but_reported_incomplete(node: Node, tmp_path: Path) -> None:
    kept = hold(node, message("kept"))
    lost = hold(node, message("lost"))
    file_of(node, lost).write_bytes(b"damaged")
    file = tmp_path / "backup"
    piped = CliRunner().invoke(main, ["-C", str(node._directory.path), "backup", "-"])
    assert piped.exit_code == 19
    assert lost in piped.stderr
    file.write_bytes(piped.stdout_bytes)
    verified = run(tmp_path, "backup", "verify", str(file), "--json")
    assert verified.returncode == 19
    assert json.loads(verified.stdout)["files"]["held messages"]["missing_names"] == [lost]
    assert lost in restore(tmp_path / "new", file)
    assert (tmp_path / "new" / "quarantine" / kept).read_bytes() == file_of(node, kept).read_bytes()

    with pytest.raises(BackupIncomplete, match=lost):
        node.backup(tmp_path / "second")
    assert raftcluster.backup.verify(tmp_path / "second").files["held messages"].saved == 1


def test_backup_fetches_missing_messages_from_a_peer(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", 2, quarantine=("127.0.0.1", 0)) as cluster:
        ids = [hold(cluster[0], message(subject)) for subject in ("deleted", "damaged")]
        deleted, damaged = (file_of(cluster[1], message_id) for message_id in ids)
        eventually(lambda: deleted.exists() and damaged.exists())
        deleted.unlink()
        damaged.write_bytes(b"damaged")
        assert cluster[1].backup(tmp_path / "backup").files["held messages"].saved == 2


def test_backup_stays_valid_if_a_message_is_discarded_while_it_runs(node: Node, tmp_path: Path) -> None:
    message_id = hold(node, message("discarded"))
    content = node._backup_content()
    node.quarantine.discard(message_id)
    file_of(node, message_id).unlink(missing_ok=True)
    raftcluster.backup.save(tmp_path / "backup", content)
    assert raftcluster.backup.verify(tmp_path / "backup").files["held messages"].removed == 1


def test_verify_detects_corruption_in_backed_up_mail(node: Node, tmp_path: Path) -> None:
    hold(node, message("held"))
    whole = b"".join(node._backup_content())
    places = range(whole.rindex(b"rows"), len(whole))
    cut = [whole[:place] for place in places[::7]]
    changed = [whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :] for place in places[::7]]
    for content in (*cut, *changed, whole + b"\0", whole.replace(b"backup 2\n", b"backup 1\n")):
        (tmp_path / "backup").write_bytes(content)
        with pytest.raises(BackupDamaged):
            raftcluster.backup.verify(tmp_path / "backup")


def test_retention_keeps_the_last_complete_backup_when_the_newest_is_incomplete(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_for(*endings: str) -> None:
        eventually(lambda: [name.partition("Z.")[2] for name in node.backups.status()["files"]] == list(endings))

    def pass_days(days: int) -> None:
        monkeypatch.setattr(backend_of(node.backups), "_clock", lambda: 2e9 + days * 86_400)

    message_id = hold(node, message("held"))
    folder = tmp_path / "folder"
    pass_days(0)
    node.backups.schedule(folder, keep=1, with_mail=False)
    wait_for("backup")
    assert run(node._directory.path, "backup", "schedule", "--with-mail").stderr == ""
    wait_for("mail.backup")

    file_of(node, message_id).unlink()
    pass_days(1)
    node.backups.schedule(folder, every="12h", keep=1)
    wait_for("mail.backup", "incomplete.backup")
    eventually(lambda: "lacks held messages" in node.status()["alarms"].get("backup", ""))

    node.quarantine.discard(message_id)
    pass_days(2)
    run(node._directory.path, "backup", "schedule", "--every", "6h")
    wait_for("mail.backup")
    eventually(lambda: "backup" not in node.status()["alarms"])


@pytest.mark.parametrize("way", ["copied", "rejoined"])
def test_restore_keeps_mail_quarantined_after_the_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setattr(former_mail, "LOOK_SECONDS", 0.1)
    old = tmp_path / "old"
    new = tmp_path / "new"
    raftcluster.init(old, cluster="mail", node="mx1", listen=address())
    content = message("later")
    with Node.open(old, **HOLDING) as node:
        earlier = hold(node, message("earlier"))
        node.backup(tmp_path / "backup", with_mail=False)
        eventually(lambda: node.quarantine.new_id()[:12] > earlier[:12], what="the time in new ids has advanced")
        if way == "rejoined":  # The former cluster goes on holding mail after the restore.
            restore(new, tmp_path / "backup")
            eventually(lambda: node._storage.local.get(former_mail._KEY), what="the host has noted its cluster")
        later = hold(node, content)
    if way == "copied":
        restore(new, tmp_path / "backup")
        shutil.copytree(old / "quarantine", new / "quarantine")

    with ExitStack() as running:
        node = running.enter_context(Node.open(new, **HOLDING))
        if way == "rejoined":
            own = node.members.get(node.id)
            raftcluster.rejoin(old, address=(own.host, own.port), token=str(node.members.invite("mx1")))
            node = running.enter_context(Node.open(old, **HOLDING))
        eventually(lambda: "quarantine-former" in node.status()["alarms"])
        assert node.quarantine.headers(earlier) == [("Subject", "earlier")]
        (aside,) = (node._directory.path / "quarantine-former").glob("*.eml")
        assert aside.name == f"{later}.eml"
        assert aside.read_bytes() == content
        assert aside.with_suffix(".envelope").exists() is (way == "rejoined")
        shutil.rmtree(aside.parent)
        eventually(lambda: "quarantine-former" not in node.status()["alarms"])
