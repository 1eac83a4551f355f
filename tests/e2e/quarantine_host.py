"""A host whose real Postfix hands marked mail to the node's quarantine, configured as the manual says."""

import smtplib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from raftcluster.assembly.client import Client
from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.e2e.quarantine_lines import MARKED_BY_SENDER, MASTER_LINES
from tests.support.helpers import eventually

SENDER = "someone@example.org"
ANN = f"ann@{DOMAIN}"
MARK = "X-Spam: Yes\r\n"
STOCK_MAIN = "inet_interfaces = all\n"
"""With this default, Postfix takes a client at 127.0.0.1 for a local one, and rewrites its headers."""
STOCK_SERVICES = """\
smtp   unix - - n - - smtp
scache unix - - n - 1 scache
tlsmgr unix - - n - 1 tlsmgr
"""
STOCK_LMTP = "lmtp unix - - n - - lmtp\n"


class MailHost:
    """One host with a node. Each test starts a Postfix of its own there."""

    def __init__(self, hosts: Hosts, log: SystemLog, node: RaftNode) -> None:
        self.hosts = hosts
        self._log = log
        self._quarantine = Client(node.directory / "control.sock", timeout=READY_SECONDS).quarantine

    @contextmanager
    def postfix(self, main: str = "", master: str = STOCK_LMTP, lines: str = MASTER_LINES) -> Iterator[Postfix]:
        """Run Postfix with a site's `main` and `master`, and the manual's lines after them."""
        main = STOCK_MAIN + main + MARKED_BY_SENDER
        master = STOCK_SERVICES + master + lines
        postfix = Postfix(self.hosts, 1, self._log, "permit", main=main, master=master)
        with ExitStack() as stack:
            stack.callback(postfix.close)
            postfix.start()
            stack.callback(lambda: print(postfix.log()))
            yield postfix

    @contextmanager
    def client(self) -> Iterator[smtplib.SMTP]:
        """Connect from another host, because Postfix rewrites the headers of mail from its own addresses."""
        with self.hosts.inside(2):
            smtp = smtplib.SMTP(self.hosts.address(1), PORT, "client.example.org", READY_SECONDS)
        with smtp:
            smtp.ehlo()
            yield smtp

    def send(self, message: str, *recipients: str) -> None:
        with self.client() as smtp:
            assert smtp.sendmail(SENDER, recipients, message.encode()) == {}

    def release(self, subject: str) -> list[str]:
        """Wait until the one message with this subject is held, release it to all its recipients, and return these."""

        def held() -> list[str]:
            return [each.id for each in self._quarantine.list(consistency="local").messages if each.reason == subject]

        (message_id,) = eventually(held, READY_SECONDS, f"the message {subject!r} is held")
        recipients = self._quarantine.show(message_id).recipients
        for number in range(1, len(recipients) + 1):
            self._quarantine.release(message_id, number)
        return sorted(each.address.decode() for each in recipients)
