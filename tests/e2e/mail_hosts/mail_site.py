"""A whole mail site on one host: Postfix, rspamd, a node with the quarantine, and Dovecot with Sieve.

A test sends the same message twice. The filters mark it by its envelope and its client, so the two have the same bytes.
"""

import re
import smtplib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from raftcluster.assembly.client import Client
from tests.e2e.daemons import dovecot
from tests.e2e.daemons.dovecot import Stored
from tests.e2e.daemons.postfix import DELIVERY_SECONDS, PORT, Postfix, SystemLog
from tests.e2e.daemons.rspamd import MILTER_PORT, start_rspamd
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.support.helpers import eventually

ORDINARY: Final = "news@far.example"
BULK: Final = "bulk@far.example"
"""The filters mark the mail of this sender."""
RELEASE_PORT: Final = 9780
RSPAMD: Final = f"smtpd_milters = inet:127.0.0.1:{MILTER_PORT}\n"
STOCK_MAIN: Final = f"inet_interfaces = all\nvirtual_transport = lmtp:inet:127.0.0.1:{dovecot.PORT}\n"
STOCK_SERVICES: Final = """\
smtp   unix - - n - - smtp
scache unix - - n - 1 scache
tlsmgr unix - - n - 1 tlsmgr
"""
STOCK_LMTP: Final = "lmtp unix - - n - - lmtp\n"

_FIELD_OF_A_HOP: Final = re.compile(
    rb"^(?:Return-Path: .*"
    rb"|Delivered-To: .*@example\.test"
    rb"|Received: .*(?:\n[ \t].*)*?\n[ \t]by (?:mx1\.test|localhost \(amavis\.test|\S+ with LMTP).*(?:\n[ \t].*)*)\n",
    re.MULTILINE,
)
_RENAMED_MARK: Final = re.compile(rb"^X-Released-Spam.*(?:\n[ \t].*)*\n", re.MULTILINE)


class MailSite:
    """The host with its node and its mailboxes. Each test starts a Postfix of its own there."""

    def __init__(self, hosts: Hosts, log: SystemLog, node: RaftNode, mailboxes: dovecot.Dovecot) -> None:
        self.hosts = hosts
        self.node = node
        self.mailboxes = mailboxes
        self.quarantine = Client(node.directory / "control.sock", timeout=READY_SECONDS).quarantine
        self._log = log

    @contextmanager
    def running(self, main: str = RSPAMD, master: str = STOCK_LMTP) -> Iterator[None]:
        """Run Postfix with a site's lines for `main.cf` and `master.cf`, and with what `postfix lines` adds to them."""
        self.postfix = Postfix(
            self.hosts, 1, self._log, "permit", main=STOCK_MAIN + main, master=STOCK_SERVICES + master
        )
        with ExitStack() as stack:
            stack.callback(self.postfix.close)
            self.postfix.start()
            folder = str(self.postfix.configuration)
            lines = self.node.output_of("postfix", "lines", "-c", folder, "--policy", "none", "--files", "none")
            done = self.hosts.run(1, "env", f"MAIL_CONFIG={folder}", "sh", "-e", stdin=lines)
            assert done.returncode == 0, done.stderr
            self.postfix.reload()
            eventually(lambda: self.hosts.listens(1, RELEASE_PORT, at="127.0.0.1"), what="the port for released mail")
            stack.callback(self.mailboxes.take)
            stack.callback(self.discard_all)
            yield

    def send(self, sender: str, recipients: Sequence[str], message: bytes, *options: str) -> list[Stored]:
        """Send a message from another host, with these parameters of MAIL, and return what reaches the mailboxes."""
        helo = "bulk.far.example" if sender.endswith(BULK) else "mail.far.example"
        with self.hosts.inside(2):
            smtp = smtplib.SMTP(self.hosts.address(1), PORT, helo, READY_SECONDS)
        with smtp:
            smtp.ehlo()
            if smtp.has_extn("starttls"):
                smtp.starttls()
                smtp.ehlo()
            smtp.command_encoding = "utf-8"
            assert smtp.docmd(" ".join([f"MAIL FROM:<{sender}>", *options]))[0] == 250
            for recipient in recipients:
                assert smtp.docmd(f"RCPT TO:<{recipient}>")[0] == 250
            code, answer = smtp.data(message)
            assert code == 250, answer
        return self.arrived(answer.decode())

    def arrived(self, *answers: str) -> list[Stored]:
        """Wait until the mail that Postfix has taken with these answers has left its queue, and empty the mailboxes."""
        ends = [f"{answer.split()[-1]}: removed" for answer in answers]

        def is_done() -> bool:
            return all(end in self.postfix.log() for end in ends) and not self.postfix.queued()

        try:
            eventually(is_done, DELIVERY_SECONDS, "the queue is empty")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.postfix.log()}") from None
        return self.mailboxes.take()

    def held(self) -> list[str]:
        return [each.id for each in self.quarantine.list(consistency="local").messages]

    def release_all(self) -> list[Stored]:
        """Release all held mail to all its recipients, discard it, and return what reaches the mailboxes."""
        answers = [
            self.quarantine.release(message_id, recipient.number).detail
            for message_id in self.held()
            for recipient in self.quarantine.show(message_id).recipients
        ]
        assert answers, f"nothing is held\n{self.postfix.log()}"
        self.discard_all()
        return self.arrived(*answers)

    def discard_all(self) -> None:
        for message_id in self.held():
            self.quarantine.discard(message_id)


@contextmanager
def mail_site(log: SystemLog, folder: Path) -> Iterator[MailSite]:
    """Run all of the site but Postfix."""
    with Hosts(2) as hosts, ExitStack() as stack:
        stack.callback(start_rspamd(hosts, 1, folder / "rspamd").stop)
        node = RaftNode(hosts, 1, folder)
        node.init()
        node.launch("--quarantine", "127.0.0.1:9779", "--nameserver", "none")
        stack.callback(node.stop)
        mailboxes = stack.enter_context(dovecot.dovecot(hosts, 1))
        node.wait_for_leader()
        eventually(lambda: hosts.listens(1, MILTER_PORT, at="127.0.0.1"), READY_SECONDS, "rspamd listens")
        yield MailSite(hosts, log, node, mailboxes)


def without_traces(stored: Stored) -> Stored:
    """Remove from a message's header the trace fields that the site's servers have added, and the renamed marks."""
    header, gap, body = stored.content.partition(b"\n\n")
    header = _RENAMED_MARK.sub(b"", _FIELD_OF_A_HOP.sub(b"", header + b"\n"))
    return stored._replace(content=header + gap + body)
