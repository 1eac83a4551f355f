"""The help desk reads the members' mail logs before it scans the records."""

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftcluster import Node, Service, codec
from raftcluster.mail.desk import desk, log_search, mail_search, recent
from raftcluster.mail.maillog.backwards import END, LogPosition, blocks_before
from raftcluster.mail.maillog.entry import MailLogEntry
from tests.support.clusters import Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.web_client import WebClient

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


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

    def pass_this_moment(self) -> None:
        """Wait until this moment is past both by the clock of the logs and by the cluster's time."""

        def clocks() -> list[float]:
            return [
                1000 * time.time(),
                *(backend_of(node.greylist).wait_states.now() for node in (self.near, self.far)),
            ]

        moment = max(clocks())
        eventually(lambda: min(clocks()) > moment + 1)

    def parts(self, text: str, after: str = "") -> list[Any]:
        parts = [self.web.desk("waiting", address=text, after=after)]
        while parts[-1]["next"]:
            parts.append(self.web.desk("waiting", address=text, after=parts[-1]["next"]))
        return parts

    def from_logs(self, text: str, after: str = "") -> list[Any]:
        """Return the rows that come before the scan of the table begins."""
        return [row for part in self.parts(text, after) if not part["progress"] for row in part["mails"]]

    def from_table(self, text: str) -> list[Any]:
        """Return the rows that are found while the log of `far` is switched off."""
        self.far.config.local.set("local/maillog/enabled", False)
        parts = self.parts(text)
        self.far.config.local.set("local/maillog/enabled", True)
        return [row for part in parts for row in part["mails"]]


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoHosts]:
    with Cluster(tmp_path_factory.mktemp("recent"), 2) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr(desk, "DESK_SMALL_RECORDS", -1)
        patch.setattr(recent, "DESK_MEMBER_SECONDS", 30)
        patch.setattr(log_search, "DESK_LOG_SECONDS", 30)
        cluster.stop(0)
        with Service(cluster.path(0), policy=None, web="127.0.0.1:0", ready_seconds=60) as service:
            yield TwoHosts(WebClient(cluster.path(0)), service.node, cluster.nodes[1])


@pytest.mark.nightly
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
def test_log_search_and_database_search_return_the_same_mail(
    hosts: TwoHosts, sender: str, recipient: str, texts: list[str]
) -> None:
    hosts.defer(sender, recipient)
    for text in texts:
        [row] = hosts.from_table(text)
        assert row["recipient"] == recipient
        [logged] = hosts.from_logs(text)
        only_logged = {"history": logged["history"], "logged_sender": sender}
        assert logged == row | only_logged | {"time": pytest.approx(row["time"], abs=60_000)}
        attempts = [(each["host"], each["client"], each["answer"]) for each in logged["history"]]
        assert attempts == [(hosts.far.name, "192.0.2.1", "Deferred")]
        assert hosts.from_logs(f"{text} absent") == []
        assert hosts.from_table(f"{text} absent") == []
    hosts.near.greylist.records.forget(client="192.0.2.1", sender=sender, recipient=recipient)
    [row] = hosts.from_logs(texts[0])
    assert ("let through" if sender else "no ordinary sender") in str(hosts.web.desk("let-through", key=row["key"]))


def test_search_returns_the_newest_mail_first(hosts: TwoHosts, monkeypatch: pytest.MonkeyPatch) -> None:
    recipients = [f"user{n}@example.org" for n in range(4)]
    hosts.defer("round@letter.example", *recipients)
    monkeypatch.setattr(log_search, "DESK_LOG_BYTES", 1)
    assert [row["recipient"] for row in hosts.from_logs("round@")] == recipients[::-1]
    monkeypatch.setattr(mail_search, "DESK_ENTRIES", 2)
    parts = hosts.parts("round@")
    assert sum(len(part["mails"]) for part in parts if not part["progress"]) == 2
    assert sum(len(part["mails"]) for part in parts) == 4
    assert "older mail is missing" in parts[-1]["warning"]
    assert parts[-1]["searched"][hosts.far.name] == parts[1]["mails"][0]["time"]


def test_search_merges_delivery_attempts_from_different_hosts(hosts: TwoHosts, monkeypatch: pytest.MonkeyPatch) -> None:
    mail = {"client": "192.0.2.1", "sender": "split@seven.example"}
    hosts.near.maillog.write("greylisting", "Rejected", recipient="user0@example.org", **mail)
    assert hosts.near.maillog.flush(60)
    for n in range(4):
        hosts.far.maillog.write("greylisting", "Verified", recipient=f"user{n}@example.org", **mail)
    hosts.settle()
    monkeypatch.setattr(log_search, "DESK_LOG_BYTES", 1)
    assert [row["outcome"] for row in hosts.from_logs("split@")] == ["Passed greylisting"]


def test_reusing_a_search_cursor_loses_no_rows(hosts: TwoHosts, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts.defer("lost@eight.example", *(f"user{n}@example.org" for n in range(3)))
    monkeypatch.setattr(log_search, "DESK_LOG_BYTES", 1)
    cursor = hosts.web.desk("waiting", address="lost@")["next"]
    hosts.web.desk("waiting", address="lost@", after=cursor)
    rows = hosts.from_logs("lost@", cursor)
    assert len(rows) == 3
    assert hosts.from_logs("lost@", cursor) == rows  # The node has dropped the search at its end.


def test_search_shows_only_mail_deferred_by_greylisting(hosts: TwoHosts) -> None:
    hosts.far.maillog.write("virus", "Rejected", client="192.0.2.1", sender="a@secret.example", recipient="al@b.org")
    verdict = hosts.far.greylist.check(
        client="192.0.2.1", sender="a@secret.example", recipient="postmaster@example.org"
    )
    assert verdict.action == "pass"
    hosts.settle()
    assert hosts.from_logs("secret.example") == []


def test_privacy_mode_disables_log_search(hosts: TwoHosts) -> None:
    hosts.near.greylist.configure({"privacy": True})
    hosts.pass_this_moment()
    hosts.near.greylist.check(client="192.0.2.1", sender="private@eight.example", recipient="al@example.org")
    assert hosts.near.maillog.flush(60)
    answer = hosts.web.desk("waiting", address="example.org")
    hosts.pass_this_moment()
    hosts.near.greylist.configure({"privacy": False})
    hosts.pass_this_moment()
    hosts.far.greylist.stats(consistency="linearizable")
    assert "the setting privacy is on" in answer
    assert hosts.from_logs("private@") == []


def test_search_finds_mail_from_a_host_with_logging_disabled(hosts: TwoHosts) -> None:
    hosts.far.config.local.set("local/maillog/enabled", False)
    hosts.defer("unlogged@five.example", "al@example.org")
    part = hosts.web.desk("waiting", address="unlogged@")
    hosts.far.config.local.set("local/maillog/enabled", True)
    assert part["without_log"] == [hosts.far.name]
    assert len(hosts.web.desk("waiting", address="unlogged@", after=part["next"])["mails"]) == 1


def test_host_that_times_out_is_queried_again(hosts: TwoHosts, monkeypatch: pytest.MonkeyPatch) -> None:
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
    assert len(hosts.from_logs("late@", part["next"])) == 1


def test_cursor_of_another_length_starts_a_new_search(hosts: TwoHosts) -> None:
    hosts.defer("balanced@ten.example", "al@example.org")
    start = bytes(15).hex()
    for cursor in (start, start + codec.pack([1, {"mx": [1, 0]}]).hex(), "80" * 16):
        assert len(hosts.from_logs("balanced@", cursor)) == 1


def test_reading_the_log_backwards_skips_corrupt_data(tmp_path: Path) -> None:
    lines = [MailLogEntry(time.time(), "Rejected", sender="s" * (n % 900)).line(n) for n in range(1, 6_001)]
    (tmp_path / "1.jsonl").write_bytes(b"".join(lines[:3_000]) + bytes(2_000_000))
    (tmp_path / "3001.jsonl").write_bytes(b"".join(lines[3_000:]) + b'{"sequence":60')
    read: list[bytes] = []
    stop = END
    while step := next(blocks_before(tmp_path, stop), None):
        stop, block = step
        read[:0] = block.splitlines(keepends=True)
    assert read == lines
