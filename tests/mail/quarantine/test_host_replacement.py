"""Hosts are emptied one at a time, as docs/cluster/forming.md says, and no held message is lost."""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftcluster import Unavailable
from raftcluster.internal import limits
from raftcluster.lifecycle.forming import empty_host, inviter
from raftcluster.mail.quarantine.copies import copies
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.transport.stream import TlsStream
from tests.mail.quarantine.roster_hosts import NAMES, Hosts
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.smtp_server import SmtpServer

pytestmark = pytest.mark.usefixtures("real_nodes")

MESSAGES = 8


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    monkeypatch.setattr(limits, "FORMING_SECONDS", 0.2)
    monkeypatch.setattr(empty_host, "FORMING_RETRY_SECONDS", 0.2)
    monkeypatch.setattr(limits, "JOIN_BURST", 10_000)
    monkeypatch.setattr(inviter, "REPLACE_SECONDS", 0)
    with SmtpServer() as postfix:
        three = Hosts(tmp_path, postfix)
        try:
            for name in NAMES:
                three.start(name)
            three.wait_until_all_are_ready()
            yield three
        finally:
            for name in list(three.services):
                three.stop(name)


class ThrottledLink:
    """Lets hosts fetch only as many messages as the test has allowed."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._allowed = threading.Semaphore(0)
        self._receive = copies._receive
        monkeypatch.setattr(copies, "_receive", self._pass)

    def allow(self, messages: int) -> None:
        self._allowed.release(messages)

    def _pass(self, stream: TlsStream, size: int, on_chunk: Callable[[int], None] | None = None) -> bytes:
        is_question = size == 1
        if not is_question and not self._allowed.acquire(timeout=0.1):
            raise Unavailable("the line is too slow")
        return self._receive(stream, size, on_chunk)


def replace(hosts: Hosts, name: str, link: ThrottledLink) -> None:
    """Wipe a host, and assert that it reports the number of missing messages while it fetches them."""
    hosts.stop(name)
    shutil.rmtree(hosts.folder / name)
    hosts.start(name)

    def reason() -> str:
        status, text = hosts.ready(name)
        assert status != 200, f"{name} is ready without the held messages"
        return text.removeprefix("not ready: ")

    eventually(lambda: reason() == f"held messages left to fetch: {MESSAGES}", what="the host has counted")
    link.allow(MESSAGES - 1)
    left = "held messages left to fetch: 1"
    eventually(lambda: reason() == left, what="one message is left")
    assert hosts.node(name).status()["quarantine"]["to_fetch"] == 1
    eventually(lambda: left in run(hosts.folder / name, "status").stdout, what="the status has the number")
    eventually(lambda: f"on {name}: {left}" in run(hosts.folder / name, "health").stdout, what="health has the number")
    link.allow(1)


@pytest.mark.nightly
@pytest.mark.slow
def test_no_message_is_lost_when_each_host_is_wiped_in_turn(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    keeper = hosts.node("mx1")._mail.quarantine.held_mail
    assert keeper is not None
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    messages = [b"Subject: %d\r\n\r\n%s\r\n" % (each, os.urandom(400).hex().encode()) for each in range(MESSAGES)]
    ids = [keeper.hold(envelope, message) for message in messages]
    eventually(lambda: all(set(os.listdir(hosts.folder / name / "quarantine")) == set(ids) for name in NAMES))

    link = ThrottledLink(monkeypatch)
    for name in reversed(NAMES):
        replace(hosts, name, link)
        hosts.wait_until_all_are_ready()
        assert set(os.listdir(hosts.folder / name / "quarantine")) == set(ids)

    for number, message_id in enumerate(ids):
        hosts.node(NAMES[number % 3]).quarantine.release(message_id, 1)
    assert [each.data for each in hosts.postfix.taken] == [message + b".\r\n" for message in messages]
