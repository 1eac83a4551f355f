"""Hosts, each with a node that has a quarantine, and a Postfix that routes marked mail to it."""

import re
import smtplib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftcluster.assembly.client import Client
from raftcluster.errors import Unavailable
from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode, settle
from tests.e2e.quarantine_lines import MASTER_LINES
from tests.support.helpers import eventually

START_SECONDS = 300.0
RECEIVER = "127.0.0.1:9779"
MARK = "X-Spam: Yes\r\n"
SENDER = "someone@example.org"
OTHERS = f"To: boss@{DOMAIN}\r\nCc: eve@{DOMAIN}\r\nResent-To: trudy@{DOMAIN}\r\n"
BODY = ".a line with a dot\r\n..two\r\nlast\r\n"

MAIN_CF = """\
queue_run_delay = 2s
minimal_backoff_time = 1s
maximal_backoff_time = 2s
in_flow_delay = 0
enable_long_queue_ids = yes
"""
MASTER_CF = f"""\
scache unix - - n - 1 scache
flush  unix n - n - 0 flush
{MASTER_LINES}"""


@dataclass
class QuarantineHosts:
    """The hosts by their numbers."""

    hosts: Hosts
    nodes: dict[int, RaftNode]
    postfix: dict[int, Postfix]

    def start(self, number: int) -> None:
        """Start a node, and wait until it takes mail."""
        self.launch(number)
        self.wait(number)

    def launch(self, number: int) -> None:
        self.nodes[number].launch("--quarantine", RECEIVER)

    def wait(self, number: int) -> None:
        def answers() -> bool:
            with suppress(Unavailable):
                return bool(self.client(number).status())
            return False

        eventually(answers, START_SECONDS, f"mx{number} answers")

    def settle(self) -> None:
        settle(node.directory for node in self.nodes.values())

    def client(self, number: int) -> Client:
        return Client(self.nodes[number].directory / "control.sock", timeout=READY_SECONDS)

    def send(self, number: int, subject: str, *recipients: str, header: str = MARK) -> None:
        """Give a host's Postfix a message whose header names others than its envelope. Thread: any."""
        message = f"From: {SENDER}\r\n{OTHERS}{header}Subject: {subject}\r\n\r\n{BODY}"
        address = self.hosts.address(number)
        with self.hosts.inside(number), smtplib.SMTP(address, PORT, "client.example.org", READY_SECONDS) as smtp:
            assert smtp.sendmail(SENDER, recipients, message.encode()) == {}

    def held(self, number: int) -> list[dict[str, Any]]:
        """The list as the node there shows it."""
        return list(self.nodes[number].json_of("quarantine", "list"))

    def files(self, number: int) -> set[str]:
        """The names of the messages on a host's disk."""
        return {each.name for each in (self.nodes[number].directory / "quarantine").rglob("[0-9a-f]" * 8 + "*")}

    def deliveries(self) -> list[tuple[str, str]]:
        """Subject and recipient of all that is in the mailboxes of all hosts."""
        found = r"^Delivered-To: ([^\n]*)$.*?^Subject: ([^\n]*)$"
        text = "".join(postfix.mailbox() for postfix in self.postfix.values())
        return sorted((subject, to) for to, subject in re.findall(found, text, re.MULTILINE | re.DOTALL))

    def queued(self) -> int:
        """The number of messages in the queues of all hosts."""
        return sum(postfix.queued() for postfix in self.postfix.values())


@contextmanager
def quarantine_hosts(
    hosts: Hosts, log: SystemLog, folder: Path, marking: str, deadline: str = "15s"
) -> Iterator[QuarantineHosts]:
    """Start the nodes and Postfix on all hosts. `marking` has the lines of main.cf that route mail to the quarantine.

    `deadline` is that of the nodes' checks.
    """
    with ExitStack() as stack:
        site = QuarantineHosts(
            hosts, {number: RaftNode(hosts, number, folder, deadline) for number in hosts.numbers}, {}
        )
        for number, node in site.nodes.items():
            site.postfix[number] = Postfix(hosts, number, log, "permit", main=MAIN_CF + marking, master=MASTER_CF)
            stack.callback(site.postfix[number].close)
            site.postfix[number].launch()
            node.init() if number == 1 else node.join(site.nodes[1])
            stack.callback(node.stop)
            site.start(number)
        site.settle()
        for postfix in site.postfix.values():
            postfix.wait()
        yield site
