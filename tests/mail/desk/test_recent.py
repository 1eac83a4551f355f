"""In a large greylist, the help desk begins with the mail that the members' logs name."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftcluster import Node, Service, codec
from raftcluster.mail.desk import desk, log_search, recent
from raftcluster.mail.maillog.backwards import END, LogPosition, blocks_before
from raftcluster.mail.maillog.entry import MailLogEntry
from tests.support.clusters import Cluster
from tests.support.web_client import WebClient

pytestmark = pytest.mark.usefixtures("real_nodes")


class TwoHosts(NamedTuple):
    """The help desk is at `near`, and the mail arrives at `far`."""

    web: WebClient
    near: Node
    far: Node

    def defer(self, sender: str, *recipients: str) -> None:
        for recipient in recipients:
            assert self.far.greylist.check(client="192.0.2.1", sender=sender, recipient=recipient).action == "defer"
        self.settle()

    def settle(self) -> None:
        assert self.far.maillog.flush()
        self.near.greylist.stats(consistency="linearizable")

    def from_logs(self, text: str) -> list[Any]:
        """Return the rows that come before the scan of the table begins."""
        parts = [self.web.desk("waiting", address=text)]
        while parts[-1]["next"] != recent.TABLE_START:
            assert parts[-1]["next"]
            parts.append(self.web.desk("waiting", address=text, after=parts[-1]["next"]))
        return [row for part in parts for row in part["mails"]]

    def from_table(self, text: str) -> list[Any]:
        return list(self.web.desk("waiting", address=text, after=recent.TABLE_START)["mails"])


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoHosts]:
    with Cluster(tmp_path_factory.mktemp("recent"), 2) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr(desk, "DESK_SMALL_RECORDS", -1)
        patch.setattr(recent, "DESK_MEMBER_SECONDS", 30)
        cluster.stop(0)
        with Service(cluster.path(0), policy=None, web="127.0.0.1:0", ready_seconds=60) as service:
            yield TwoHosts(WebClient(cluster.path(0)), service.node, cluster.nodes[1])


@pytest.mark.parametrize(
    ("sender", "recipient", "texts"),
    [
        ("Jane.Miller@one.example", "al@example.org", ["miller, jane", "al@example.org JANE"]),
        ("Order-4711@xn--bcher-kva.example", "bo@example.org", ["Bücher.example", "order-9@bücher.example"]),
        ("山田@two.example", "cy+shop@example.org", ["山田", "cy@example.org"]),
        ("JÖRG@müller.example", "di@example.org", ["Müller Jörg", "xn--mller-kva.example"]),
        ("SRS0=x=TQ=old.example=carl@three.example", "ed@example.org", ["carl old.example"]),
        ('"a\\"quote"@four.example', "flo@example.org", ["quote four"]),
        ("", "gil@example.org", ["gil@"]),
    ],
)
def test_another_hosts_log_gives_the_row_that_the_table_gives(
    hosts: TwoHosts, sender: str, recipient: str, texts: list[str]
) -> None:
    hosts.defer(sender, recipient)
    for text in texts:
        [row] = hosts.from_table(text)
        assert row["recipient"] == recipient
        assert hosts.from_logs(text) == [row]
        assert hosts.from_logs(f"{text} absent") == []
        assert hosts.from_table(f"{text} absent") == []


def test_the_newest_mail_comes_first(hosts: TwoHosts, monkeypatch: pytest.MonkeyPatch) -> None:
    recipients = [f"user{n}@example.org" for n in range(4)]
    hosts.defer("round@letter.example", *recipients)
    monkeypatch.setattr(log_search, "DESK_LOG_KEYS", 1)
    assert [row["recipient"] for row in hosts.from_logs("round@")] == recipients[::-1]
    monkeypatch.setattr(recent, "DESK_LOG_ROUNDS", 2)
    assert len(hosts.from_logs("round@")) == 2
    assert len(hosts.from_table("round@")) == 4


def test_nothing_is_shown_that_only_the_log_knows(hosts: TwoHosts) -> None:
    hosts.defer("forgotten@secret.example", "al@example.org")
    hosts.far.greylist.records.forget(sender="forgotten@secret.example")
    hosts.far.maillog.write("virus", "Rejected", sender="scanned@secret.example")
    verdict = hosts.far.greylist.check(
        client="192.0.2.1", sender="a@secret.example", recipient="postmaster@example.org"
    )
    assert verdict.action == "pass"
    hosts.settle()
    assert hosts.from_logs("secret.example") == []


def test_privacy_ends_a_search_of_the_logs(hosts: TwoHosts) -> None:
    hosts.near.greylist.configure({"privacy": True})
    answer = hosts.web.desk("waiting", address="example.org")
    hosts.near.greylist.configure({"privacy": False})
    hosts.far.greylist.stats(consistency="linearizable")
    assert "the setting privacy is on" in answer


def test_a_host_without_a_log_is_named_and_its_mail_is_found_later(hosts: TwoHosts) -> None:
    hosts.far.config.local.set("local/maillog/enabled", False)
    hosts.defer("unlogged@five.example", "al@example.org")
    part = hosts.web.desk("waiting", address="unlogged@")
    hosts.far.config.local.set("local/maillog/enabled", True)
    assert part["without_log"] == [hosts.far.name]
    assert len(hosts.web.desk("waiting", address="unlogged@", after=part["next"])["mails"]) == 1


def test_a_host_that_is_late_is_asked_again(hosts: TwoHosts, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts.defer("late@six.example", "al@example.org")
    disk_answers = threading.Event()

    def slow_blocks(folder: Path, stop: LogPosition) -> Iterator[tuple[LogPosition, bytes]]:
        disk_answers.wait(60)
        return blocks_before(folder, stop)

    with monkeypatch.context() as patch:
        patch.setattr(log_search, "blocks_before", slow_blocks)
        patch.setattr(recent, "DESK_MEMBER_SECONDS", 0.05)
        part = hosts.web.desk("waiting", address="late@")
    disk_answers.set()
    assert part["mails"] == []
    assert recent.is_log_cursor(part["next"])
    assert len(hosts.web.desk("waiting", address="late@", after=part["next"])["mails"]) == 1


def test_a_damaged_cursor_is_refused(hosts: TwoHosts) -> None:
    values = [1, [1, 2], ["1", {}], [1, {"mx": [1]}], [1, {"mx": [1, 0.5]}]]
    for damage in ("?", "c1", *(codec.pack(value).hex() for value in values)):
        assert hosts.web.desk("waiting", address="abc", after=recent.TABLE_START + damage).startswith("422")


def test_a_log_is_read_backwards_across_files_and_damage(tmp_path: Path) -> None:
    lines = [MailLogEntry(time.time(), "Rejected", sender="s" * (n % 900)).line(n) for n in range(1, 6_001)]
    (tmp_path / "1.jsonl").write_bytes(b"".join(lines[:3_000]) + bytes(2_000_000))
    (tmp_path / "3001.jsonl").write_bytes(b"".join(lines[3_000:]) + b'{"sequence":60')
    read: list[bytes] = []
    stop = END
    while step := next(blocks_before(tmp_path, stop), None):
        stop, block = step
        read[:0] = block.splitlines(keepends=True)
    assert read == lines
