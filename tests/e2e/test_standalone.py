"""Hosts that run `serve --standalone` behind their firewalls enter and leave a cluster, while mail keeps arriving."""

import asyncio
import smtplib
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from raftcluster import Client, Envelope, RaftclusterError, Worker
from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.e2e.quarantine_host import MARK, STOCK_LMTP, STOCK_MAIN, STOCK_SERVICES
from tests.e2e.quarantine_lines import MARKED_BY_SENDER, MASTER_LINES
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly

PAUSE_SECONDS = 0.05
LETTERS = str.maketrans("0123456789", "ghijklmnop")
"""The greylist ignores the digits in a sender."""


class Load:
    """New triplets and mail to hold, through Postfix and through a worker, with the default deadlines."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self.is_over = threading.Event()
        self.outcomes: Counter[str] = Counter()
        self.held: list[str] = []
        self.longest_wait = 0.0

    def _names(self, prefix: str):
        for number in count():
            if self.is_over.wait(PAUSE_SECONDS):
                return
            yield f"{prefix}{number}".translate(LETTERS)

    def smtp(self, number: int) -> None:
        for name in self._names(f"smtp{number}x"):
            with self._hosts.inside(number % 3 + 1):
                client = smtplib.SMTP(self._hosts.address(number), PORT, "client.example.org", READY_SECONDS)
            with client:
                client.docmd("XCLIENT", "ADDR=192.0.2.77")  # The address of a member would be exempt.
                client.ehlo()
                client.mail(f"{name}@example.net")
                began = time.monotonic()
                code, text = client.rcpt(f"box@{DOMAIN}")
                self.longest_wait = max(self.longest_wait, time.monotonic() - began)
                self.outcomes["greylisted" if b"Greylisted" in text else f"Postfix: {code} {text!r}"] += 1
                client.rset()
                client.sendmail("anna@example.net", f"postmaster@{DOMAIN}", f"{MARK}Subject: {name}\r\n\r\nHello\r\n")
                self.held.append(name)

    def worker(self, node: RaftNode) -> None:
        envelope = Envelope("anna@example.net")
        envelope.rcpt("ben@example.org")

        async def use(worker: Worker) -> None:
            for name in self._names(f"worker{node.name}x"):
                mails = [
                    {"client": "192.0.2.7", "sender": f"{name}@example.net", "recipient": f"{each}@example.org"}
                    for each in "abcde"
                ]
                verdicts = [worker.greylist.check(**mails[0])]
                verdicts += await asyncio.gather(*(worker.greylist.acheck(**each) for each in mails[1:]))
                self.outcomes.update(f"worker: {each.reason}" if each.degraded else "greylisted" for each in verdicts)
                try:
                    worker.quarantine.hold(envelope, f"Subject: {name}\r\n\r\nHello\r\n".encode(), reason=name)
                    self.held.append(name)
                except RaftclusterError as error:
                    self.outcomes[f"hold: {error.message}"] += 1

        with Worker(node.directory) as worker:
            asyncio.run(use(worker))


def held_at(node: RaftNode) -> list[str]:
    with Client(node.directory) as client:
        page = client.quarantine.list()
        messages = page.messages
        while page.next:
            page = client.quarantine.list(page.next)
            messages += page.messages
    return [each.reason for each in messages]


def test_no_mail_is_deferred_or_passed_during_any_step(hosts: Hosts, system_log: SystemLog, tmp_path: Path) -> None:
    nodes = {number: RaftNode(hosts, number, tmp_path, deadline="2s") for number in hosts.numbers}
    load = Load(hosts)
    servers = []

    def wait_for(number: int, state: str) -> None:
        eventually(lambda: Client(nodes[number].directory).cluster.state() == state, READY_SECONDS)
        before = len(load.held)
        eventually(lambda: len(load.held) > before + 20, READY_SECONDS)

    def is_open(number: int) -> bool:
        return ":9777" in hosts.run(number, "ss", "-Hltn", "src", hosts.address(number)).stdout

    def join(number: int, member: int) -> None:
        token = nodes[member].output_of("invite", f"mx{number}", "--address", hosts.address(number))
        assert "runs as a member" in nodes[number].output_of("join", nodes[member].address, "--keep-data", stdin=token)
        wait_for(number, "member")

    with ExitStack() as running:
        for number, node in nodes.items():
            running.callback(node.stop)
            options = ["--standalone", "--name", "e2e", "--node", node.name, "--listen", node.address]
            line = node.serve(*options, "--quarantine", "127.0.0.1:9779")
            master = STOCK_SERVICES + STOCK_LMTP + MASTER_LINES
            servers.append(Postfix(hosts, number, system_log, line, main=STOCK_MAIN + MARKED_BY_SENDER, master=master))
            running.callback(servers[-1].close)
            servers[-1].start()
        assert not any(map(is_open, nodes))
        with ThreadPoolExecutor(6) as pool:
            try:
                senders = [pool.submit(load.smtp, number) for number in nodes]
                senders += [pool.submit(load.worker, node) for node in nodes.values()]
                join(2, 1)
                join(3, 2)
                assert all(map(is_open, nodes))
                nodes[1].output_of("members", "remove", "mx3")
                wait_for(3, "standalone")
                join(3, 1)
                nodes[1].output_of("destroy", "--this-host", "--keep-data", "--confirm", "e2e")
                wait_for(1, "standalone")
                for _ in range(2):
                    nodes[2].output_of("destroy", "--every-node", "--keep-data", "--confirm", "e2e")
                wait_for(3, "standalone")
            finally:
                load.is_over.set()
        for each in senders:
            each.result()
        print(f"{load.outcomes}; {len(load.held)} held; the longest wait for RCPT was {load.longest_wait:.1f} s")
        assert list(load.outcomes) == ["greylisted"]
        assert [line for each in servers for line in each.log().splitlines() if "status=deferred" in line] == []
        eventually(lambda: sorted(name for node in nodes.values() for name in held_at(node)) == sorted(load.held))
        assert not any(map(is_open, nodes))
        assert not any("raftcluster" in hosts.run(number, "nft", "list", "tables").stdout for number in nodes)
