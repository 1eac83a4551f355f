"""The example of the digest on a test cluster, with a real SMTP server in place of Postfix."""

import email.policy
import json
import re
import smtplib
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from email.header import Header
from email.message import EmailMessage
from pathlib import Path

import httpx
import msgspec

from examples.digest import digest
from raftcluster.testing import Cluster
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer

FOLDER = ROOT / "examples/digest"
DAY = 86400


def write_settings(folder: Path, **settings: object) -> Path:
    """Write a secret and a digest.toml with these settings, and return the latter."""
    (folder / "secret").write_text("5" * 64 + "\n")
    required = {"url": "https://held.example.org", "sender": "postmaster@example.org", "domains": ["example.org"]}
    values = {**required, "secret_file": str(folder / "secret"), **settings}
    file = folder / "digest.toml"
    file.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in values.items() if value is not None))
    return file


def command(settings: Path, verb: str) -> list[str]:
    return [sys.executable, str(FOLDER / "digest.py"), str(settings), verb]


def link_in(mail: EmailMessage) -> str:
    """Return the only link in a digest."""
    (link,) = re.findall(r"\w+://\S+", mail.get_content())
    return link


def boxes(page: str) -> list[str]:
    """Return the ids of the messages that a page offers."""
    return re.findall(r'name="message" value="(\w+)"', page)


class DigestSite:
    """A cluster whose nodes have the quarantine. Digests arrive at `digests`, and released mail at `releases`."""

    def __init__(self, stack: ExitStack, folder: Path, size: int) -> None:
        self.digests, self.releases = (stack.enter_context(SmtpServer()) for _ in range(2))
        self._folder = folder
        self._page_port, *self._lmtp = free_ports(size + 1)
        self.cluster = stack.enter_context(Cluster(size, replay=False))
        for node, port in enumerate(self._lmtp):
            self.cluster.stop(node)
            self.cluster.start(node, quarantine=f"127.0.0.1:{port}", release=f"127.0.0.1:{self.releases.port}")
        self.configure()

    def configure(self, **settings: object) -> None:
        ports = {"smtp_port": self.digests.port, "page_port": self._page_port}
        url, socket = f"http://127.0.0.1:{self._page_port}", str(self.cluster.worker(0).path)
        self.file = write_settings(self._folder, **{"url": url, "socket": socket, **ports, **settings})
        self.settings = msgspec.toml.decode(self.file.read_bytes(), type=digest.Settings)
        self.links = digest.Links(self.settings)

    def hold(
        self, subject: str, *recipients: str, header: bytes = b"", sender: bytes = b"a@example.net", node: int = 0
    ) -> str:
        """Hand a mail to the quarantine as Postfix does, and return its id. Parameters of RCPT follow after a tab."""
        encoded = Header(subject, "utf-8").encode(linesep="\r\n") if not subject.isalnum() else subject
        before = self._ids(node)
        with closing(smtplib.LMTP("127.0.0.1", self._lmtp[node], local_hostname="mx.test", timeout=60)) as lmtp:
            lmtp.ehlo()
            lines = [b"MAIL FROM:<%b> SMTPUTF8" % sender]
            for each in recipients:
                address, *parameters = each.split("\t")
                lines.append(" ".join([f"RCPT TO:<{address}>", *parameters]).encode(errors="surrogateescape"))
            for line in lines:
                lmtp.send(line + b"\r\n")
                reply = lmtp.getreply()
                assert reply[0] == 250, (line, reply)
            assert lmtp.data(header + f"Subject: {encoded}\r\nX-Spam: Yes\r\n\r\nthe body\r\n".encode())[0] == 250
        (new,) = self._ids(node) - before
        self.cluster.advance(0.01)  # A round leaves the mail of its own millisecond to the next one.
        return new

    def _ids(self, node: int) -> set[str]:
        return {each.id for each in self.cluster[node].quarantine.search().messages}

    def send(self, node: int = 0) -> bool:
        return digest.Sender(self.cluster.worker(node), self.settings, self.links).run()

    def sent(self) -> list[EmailMessage]:
        """Return the digests that the server has received."""
        contents = (each.data.removesuffix(b".\r\n").replace(b"\r\n..", b"\r\n.") for each in self.digests.taken)
        return [email.message_from_string(each.decode(), policy=email.policy.default) for each in contents]

    @contextmanager
    def page(self) -> Iterator[httpx.Client]:
        """Run the command `serve`, and yield a client for it."""
        child = Child("the page", command(self.file, "serve"), self._folder / "page.log")
        try:
            eventually(lambda: child.alive() and "running on" in child.tail(), what="the page is served")
            with httpx.Client(trust_env=False, timeout=60, follow_redirects=True) as client:
                yield client
        finally:
            child.stop()


def recipients_at(server: SmtpServer) -> list[str]:
    """Return the envelope recipients of the mail that a server has received, in order."""
    commands = b"\n".join(line for session in server.taken for line in session.commands).decode()
    return re.findall(r"(?im)^rcpt to:<([^>]*)>", commands)


@contextmanager
def digest_site(folder: Path, size: int = 1) -> Iterator[DigestSite]:
    with ExitStack() as stack:
        yield DigestSite(stack, folder, size)
