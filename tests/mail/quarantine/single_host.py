"""A single node with a quarantine, and helpers that send it mail over LMTP."""

import json
import re
import smtplib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import raftcluster
from raftcluster import Service
from raftcluster.mail.quarantine.held_mail import HeldMail
from tests.support.commands import run
from tests.support.helpers import free_ports
from tests.support.smtp_server import SmtpServer

MESSAGE = (
    b"Received: from helo.example (mx.example.net [192.0.2.7])\r\n\tby mx1 (Postfix) with ESMTP id 4F2\r\n"
    b"Message-ID: <1@example.net>\r\n"
    b"To: eve@example.com\r\nSubject: =?utf-8?q?Gr=C3=BC?=\r\n =?utf-8?q?=C3=9Fe?=\r\n\r\n.dot\r\nsecret body\r\n"
)
ANN, BOB = "<ann@example.org>", "<bob@example.org>"


class Host:
    """A node with a quarantine, and the mail server that gets released mail."""

    def __init__(self, path: Path, server: SmtpServer) -> None:
        self.path, self.server, self.running = path, server, ExitStack()
        raftcluster.init(path, cluster="test", node="mx1", listen=("127.0.0.1", *free_ports(1)))

    def start(self, **settings: Any) -> None:
        self.running.close()
        settings |= {"quarantine": ("127.0.0.1", 0), "release": ("127.0.0.1", self.server.port), "nameservers": "none"}
        self.node = self.running.enter_context(Service(self.path, policy=None, ready_seconds=60, **settings)).node
        assert self.node._mail.quarantine.held_mail is not None
        self.keeper: HeldMail = self.node._mail.quarantine.held_mail

    @contextmanager
    def lmtp(self) -> Iterator[smtplib.LMTP]:
        with smtplib.LMTP(*self.keeper.receiver.address, local_hostname="mx1", timeout=60) as client:
            client.command_encoding = "utf-8"
            client.ehlo()
            yield client

    def hold(self, message: bytes = MESSAGE, sender: str = "<a@example.net>", *recipients: str) -> str:
        with self.lmtp() as client:
            (reply,) = set(send(client, message, sender, *recipients))
        assert reply.startswith("250 2.0.0 held as "), reply
        return reply.split()[-1]

    def listed(self, *options: str) -> list[str]:
        return [each["id"] for each in json.loads(run(self.path, "quarantine", "list", "--json", *options).stdout)]


def send(
    client: smtplib.LMTP, message: bytes = MESSAGE, sender: str = "<a@example.net>", *recipients: str
) -> list[str]:
    """Run one LMTP transaction, and return the reply for each recipient."""
    recipients = recipients or (ANN, BOB)
    for command in (f"MAIL FROM:{sender}", *(f"RCPT TO:{each}" for each in recipients)):
        assert client.docmd(command)[0] == 250, command
    assert client.docmd("DATA")[0] == 354
    client.send(re.sub(rb"(?m)^\.", b"..", message) + b".\r\n")
    return [f"{code} {text.decode()}" for code, text in (client.getreply() for _ in recipients)]


def failing(error: Exception, before: Callable[..., object] = lambda *_, **__: None) -> Callable[..., None]:
    def fail(*arguments: Any, **more: Any) -> None:
        before(*arguments, **more)
        raise error

    return fail
