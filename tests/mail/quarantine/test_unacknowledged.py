"""After a recovery or restore, acknowledged mail is preserved, and mail that Postfix will resend is not."""

import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import raftcluster
from raftcluster import Node
from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.mail.quarantine import held_mail
from raftcluster.mail.quarantine.copies import former_mail
from raftcluster.mail.quarantine.copies.sweeper import Sweeper
from raftcluster.mail.quarantine.folders import UNACKNOWLEDGED_FOLDER
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.mail.quarantine.unacknowledged import Unacknowledged
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.quarantine_nodes import HOLDING, address, hold, message, restore

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MESSAGE_ID = "a" * 32
STEPS = ["defer", "hold", "hold by an old release", "expire", "restart", "tidy", "delete"]


def set_aside(node: Node) -> set[bytes]:
    """Wait until the node has compared its files with the records, and return the messages that it has set aside."""
    searcher = node._mail_extensions("quarantine").quarantine._former_mail
    assert searcher is not None
    eventually(lambda: searcher._next_comparison, what="the files were compared")
    return {file.read_bytes() for file in node._directory.path.glob("quarantine-former/*.eml")}


def defer(node: Node, content: bytes) -> None:
    """Have the node write a message and then fail to record it."""

    def fail(*arguments: object, **more: object) -> None:
        raise Unavailable("there is no quorum")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftcluster.mail.quarantine.held_mail.read_message", fail)
        with pytest.raises(Unavailable):
            hold(node, content)


def wait_for_later_times(node: Node, probe: Path) -> None:
    """Wait until new ids and new files have a later time than all earlier ones. The file `probe` shows the latter."""

    def times() -> tuple[int, float]:
        probe.touch()
        return int(node.quarantine.new_id()[:12], 16), 1000 * probe.stat().st_mtime

    latest = max(times())
    eventually(lambda: min(times()) > latest, what="both clocks have advanced")


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_mail_retried_after_quorum_loss_is_quarantined_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    deferred = message("deferred")
    with Cluster(tmp_path, 2, **HOLDING) as cluster:
        survivor = 1 - cluster.leader()
        node = cluster.nodes[survivor]
        cluster.stop(1 - survivor)
        eventually(lambda: node.status()["leader"] is None, what="the quorum is lost")
        with monkeypatch.context() as patch:
            patch.setattr(held_mail, "QUARANTINE_CAPTURE_SECONDS", 0.1)
            if end == "crash":
                # The files are put back below as they were when the capture began.
                capture = backend_of(node.quarantine).capture

                def copy_and_capture(*arguments: object, **more: object) -> None:
                    for name in ("quarantine", UNACKNOWLEDGED_FOLDER):
                        shutil.copytree(cluster.path(survivor) / name, tmp_path / "crashed" / name)
                    capture(*arguments, **more)  # type: ignore[arg-type]

                patch.setattr(backend_of(node.quarantine), "capture", copy_and_capture)
            with pytest.raises((Unavailable, OutcomeUnknown)):
                hold(node, deferred)
        cluster.stop(survivor)
        for folder in tmp_path.glob("crashed/*"):
            shutil.rmtree(cluster.path(survivor) / folder.name)
            folder.rename(cluster.path(survivor) / folder.name)
        assert run(cluster.path(survivor), "recover", "--confirm", "test").returncode == 0

        node = cluster.start(survivor)
        assert set_aside(node) == set()
        assert os.listdir(cluster.path(survivor) / "quarantine") == []
        message_id = hold(node, deferred)
        assert [each.id for each in node.quarantine.list().messages] == [message_id]
        assert os.listdir(cluster.path(survivor) / UNACKNOWLEDGED_FOLDER) == []


@pytest.mark.parametrize("way", ["rejoined", "copied"])
def test_restore_does_not_lose_mail_accepted_after_the_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setattr(former_mail, "LOOK_SECONDS", 0.1)
    old = tmp_path / "old"
    new = tmp_path / "new"
    deferred, retried, repeated = map(message, ("deferred", "retried", "repeated"))
    raftcluster.init(old, cluster="mail", node="mx1", listen=address())
    with Node.open(old, **HOLDING) as node:
        node.backup(tmp_path / "backup", with_mail=False)
        defer(node, deferred)
        defer(node, retried)
        hold(node, retried)
        hold(node, repeated)
        defer(node, repeated)
        assert set_aside(node) == set()
    restore(new, tmp_path / "backup")
    if way == "copied":
        shutil.copytree(old / "quarantine", new / "quarantine")

    with ExitStack() as running:
        node = running.enter_context(Node.open(new, **HOLDING))
        if way == "rejoined":
            raftcluster.rejoin(old, address=node._mesh.address, token=str(node.members.invite("mx2")), node="mx2")
            node = running.enter_context(Node.open(old, **HOLDING))
            assert set_aside(node) == {retried, repeated}
        else:
            assert set_aside(node) == {deferred, retried, repeated}, "the copy may be older than an acknowledgement"
        alarm = eventually(lambda: node.status()["alarms"].get("quarantine-former"))
        assert "cannot rule out that Postfix has sent some of it again" in alarm


@pytest.mark.parametrize("way", ["rejoined", "copied"])
def test_restore_preserves_mail_accepted_on_a_retry_after_the_backup(tmp_path: Path, way: str) -> None:
    old = tmp_path / "old"
    new = tmp_path / "new"
    retried = message("retried")
    raftcluster.init(old, cluster="mail", node="mx1", listen=address())
    with Node.open(old, **HOLDING) as node:
        discarded = hold(node, message("discarded"))
        defer(node, retried)
        wait_for_later_times(node, tmp_path / "probe")
        newer = hold(node, message("newer"))
        node.backup(tmp_path / "backup", with_mail=False)
        wait_for_later_times(node, tmp_path / "probe")
        message_id = hold(node, retried)
        assert {each.id for each in node.quarantine.list().messages} == {discarded, message_id, newer}
        assert set_aside(node) == set()
    restore(new, tmp_path / "backup")
    with Node.open(new) as node:
        node.quarantine.discard(discarded)
    if way == "copied":
        shutil.copytree(old / "quarantine", new / "quarantine")

    with ExitStack() as running:
        node = running.enter_context(Node.open(new, **HOLDING))
        if way == "rejoined":
            raftcluster.rejoin(old, address=node._mesh.address, token=str(node.members.invite("mx2")), node="mx2")
            node = running.enter_context(Node.open(old, **HOLDING))
        assert set_aside(node) == {retried}
        eventually(lambda: "quarantine-former" in node.status()["alarms"])


def test_message_discarded_after_a_restore_stays_discarded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The file then stays, as that of a message does which has expired while the node was down.
    monkeypatch.setattr(Sweeper, "note_discarded", lambda sweeper, unrecorded: None)
    raftcluster.init(tmp_path / "old", cluster="mail", node="mx1", listen=address())
    with Node.open(tmp_path / "old", **HOLDING) as node:
        older = hold(node, message("older"))
        wait_for_later_times(node, tmp_path / "probe")
        hold(node, message("newer"))
        node.backup(tmp_path / "backup", with_mail=True)
    restore(tmp_path / "new", tmp_path / "backup")
    with Node.open(tmp_path / "new") as node:
        node.quarantine.discard(older)
    with Node.open(tmp_path / "new", **HOLDING) as node:
        assert set_aside(node) == set()


@given(st.lists(st.sampled_from(STEPS), max_size=8))
def test_cleanup_never_deletes_an_acknowledged_message(steps: list[str]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        store = MessageStore(Path(folder, "quarantine"), 100)
        marks = Unacknowledged(store)
        is_acknowledged = False
        may_be_under_way = False
        for number, step in enumerate(steps):
            match step:
                case "defer":
                    marks.put(MESSAGE_ID, b"mail")
                    may_be_under_way = True
                case "hold":
                    marks.put(MESSAGE_ID, b"mail")
                    marks.acknowledge(MESSAGE_ID)
                    is_acknowledged = True
                case "hold by an old release":
                    store.put(MESSAGE_ID, b"mail")
                    # A real upgrade outlasts a tick of the file system's clock, but this step does not.
                    os.utime(store.folder / MESSAGE_ID, (number, number))
                    is_acknowledged = True
                case "expire":
                    store.remove(MESSAGE_ID, written_before=float("inf"))
                    is_acknowledged = False
                case "restart":
                    marks = Unacknowledged(store)
                    may_be_under_way = False
                case "delete":
                    must_stay = MESSAGE_ID in store and (is_acknowledged or may_be_under_way)
                    marks.delete(MESSAGE_ID)
                    assert (MESSAGE_ID in store) is must_stay
                case "tidy":
                    marks.remove_outdated()
                    assert len(list(Path(folder).glob(f"{UNACKNOWLEDGED_FOLDER}/*"))) == len(marks.among([MESSAGE_ID]))
            assert bool(marks.among([MESSAGE_ID])) is (MESSAGE_ID in store and not is_acknowledged)
