"""The mail log of real nodes: all sources of decisions, and nothing in replicated state."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster.assembly.client import Client
from raftcluster.assembly.worker import Worker
from raftcluster.errors import Rejected
from raftcluster.mail.maillog import entry, files, merge
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient

pytestmark = pytest.mark.usefixtures("real_nodes")

MARK = "helo-7c1f0b.example.net"


@pytest.fixture
def service(tmp_path: Path) -> Iterator[raftcluster.Service]:
    path = tmp_path / "mx1"
    raftcluster.init(path, cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with raftcluster.Service(
        path, policy="inet:127.0.0.1:0", workers=tmp_path / "workers.sock", deadline=30, ready_seconds=60
    ) as running:
        yield running


def files_containing(folder: Path, what: bytes) -> list[str]:
    """The files below `folder` that contain these bytes."""
    return [str(path) for path in folder.rglob("*") if path.is_file() and what in path.read_bytes()]


def test_greylist_decisions_from_every_api_are_logged(service: raftcluster.Service, tmp_path: Path) -> None:
    node = service.node
    mail: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
    control = Client(node._directory.control_socket)
    with PolicyClient(control.status()["policy"]["address"]) as client:
        client.ask(helo_name=MARK, instance="1")
        client.ask(protocol_state="DATA")

    def has_time_advanced() -> bool:
        seen = node.greylist.explain(**mail)
        return bool(seen["first_seen_ms"] < seen["cluster_time_ms"])

    eventually(has_time_advanced, what="another millisecond: an attempt in the same one is told as a new one")
    node.greylist.check(**mail, helo=MARK)
    answers: list[object] = []
    node.greylist.submit(lambda *both: answers.append(both), **mail, helo=MARK)
    eventually(lambda: answers)
    node.greylist.check(**mail, authenticated=True)
    with Worker(tmp_path / "workers.sock") as worker:
        worker.greylist.check(**mail, helo=MARK)
        worker.maillog.write("antivirus", "Cleaned", recipient="d@example.org", source="worker")
        asyncio.run(worker.maillog.awrite("antivirus", "Deleted", recipient="d@example.org", source="worker"))
        with pytest.raises(Rejected, match="category of its own"):
            worker.maillog.write("log", "Dropped")
    node.maillog.write("antispam", "Deleted", recipient="c@example.org", subject="win", message_id="<1@x>")
    assert node.maillog.flush()
    found = list(node.maillog.read())
    assert [(each.source, each.action, each.reason, each.helo) for each in found] == [
        ("policy", "Rejected", "new", MARK),
        ("api", "Rejected (not verified)", "early", MARK),
        ("api", "Rejected (not verified)", "early", MARK),
        ("api", "Passed", "authenticated", ""),
        ("worker", "Rejected (not verified)", "early", MARK),
        ("worker", "Cleaned", "", ""),
        ("worker", "Deleted", "", ""),
        ("product", "Deleted", "", ""),
    ]
    assert found[0].client_name == "mail.example.net"
    assert found[0].instance == "1"
    assert 0 < found[1].seconds_left <= found[0].seconds_left
    assert [each.sequence for each in found] == [1, 2, 3, 4, 5, 6, 7, 8]
    assert node.status()["maillog"]["last"] == 8


@pytest.mark.slow
def test_caller_without_a_source_logs_its_verdicts_itself(service: raftcluster.Service) -> None:
    node = service.node
    node.greylist.preload()
    mails = [raftcluster.Mail(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")]
    verdicts: list[Any] = []
    node.greylist.submit_many(lambda _, answers: verdicts.extend(answers), mails, source="")
    eventually(lambda: verdicts)
    node.greylist.decided_many(mails, verdicts, "milter")
    assert node.maillog.flush()
    assert [each.source for each in node.maillog.read()] == ["milter"]


def test_merged_log_is_parsed_on_the_client(service: raftcluster.Service, monkeypatch: pytest.MonkeyPatch) -> None:
    node, client = service.node, Client(service.node._directory.control_socket)
    for number in range(300):  # Escaped, a batch of these would be larger than a frame.
        node.maillog.write(
            "antispam", "Deleted", **dict.fromkeys(("helo", "sender", "subject"), f"{number}{'ü' * 990}")
        )
    assert node.maillog.flush()
    wanted = [("mx1", each) for each in node.maillog.read()]
    threads = set()

    def parse(line: bytes) -> entry.MailLogEntry | None:
        threads.add(threading.current_thread())
        return real(line)

    async def asynchronously() -> list[Any]:
        return [each async for batch in client.alogs(1.0) for each in batch.entries]

    real = entry.parse
    for module in (entry, files, merge):
        monkeypatch.setattr(module, "parse", parse)
    assert [each for batch in client.logs(1.0) for each in batch.entries] == asyncio.run(asynchronously()) == wanted
    assert len(wanted) == 300
    assert threads == {threading.current_thread()}


def test_mail_log_is_not_stored_in_replicated_state(service: raftcluster.Service) -> None:
    node = service.node
    before = node.status()
    for number in range(3_000):
        node.maillog.write("antispam", "Deleted", helo=MARK, subject=f"{MARK} {number}")
    assert node.maillog.flush()
    after = node.status()
    assert after["maillog"]["last"] == 3_000
    assert after["maillog"]["bytes"] > 3_000 * len(MARK)
    assert (after["last_index"], after["log_bytes"]) == (before["last_index"], before["log_bytes"]), "no entry for it"
    node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org", helo=MARK)
    assert node.maillog.flush()
    node.config.local.set("local/maillog/keep_days", 7)
    path = node._directory.path
    node.close()
    assert files_containing(path / "maillog", MARK.encode()) != []
    assert files_containing(path / "log", MARK.encode()) == files_containing(path / "tables", MARK.encode()) == []
    assert files_containing(path / "log", b"maillog") == files_containing(path / "tables", b"maillog") == []
    assert {file.stat().st_mode & 0o777 for file in (path / "maillog").iterdir()} == {0o600}
