"""A small cluster of `raftcluster serve` processes for one fault, and the clients that send it mail."""

import itertools
import smtplib
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from raftcluster import NodeHealth, read_events
from raftcluster.internal.host import PRODUCT
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient
from tests.support.served import SECONDS, Served, retried

TRAFFIC_SECONDS = 0.5
"""Pause between two mails."""


class Host(Served):
    """A node with further options of `serve`."""

    options: Sequence[str] = ()

    def command(self) -> list[str]:
        return [*super().command(), *self.options]


class Site:
    """The hosts of one case. Mail goes to the first, `mx1`, and its health is judged."""

    def __init__(self, folder: Path, code: Path, stack: ExitStack) -> None:
        """`code` is the checkout that the nodes run. Whatever is entered in `stack` ends with the case."""
        self.folder = folder
        self.stack = stack
        self.hosts: list[Host] = []
        self.lmtp_port: int | None = None
        self.held: list[str] = []
        """The ids of the messages that the quarantine has accepted."""
        self._code = code
        self._numbers = itertools.count()

    @property
    def mx1(self) -> Host:
        return self.hosts[0]

    def start(self, *options: str, quarantine: bool = False, others: Mapping[str, str] = {}) -> None:
        """Start mx1 with these options, and the `others`, which are names with the role `voter` or `observer`."""
        if quarantine:
            self.lmtp_port, release = free_ports(2)
            options += ("--quarantine", f"127.0.0.1:{self.lmtp_port}", "--release", f"127.0.0.1:{release}")
        self._add("mx1", options).init()
        self._launch(self.mx1)
        for name, role in others.items():
            self._join(self._add(name, ()), role)
        voters = 1 + [*others.values()].count("voter")
        eventually(lambda: len(self.mx1.client.status()["voters"]) == voters, SECONDS, "all voters vote")
        eventually(lambda: self.mx1.client.certs.show().pending is None, SECONDS, "the certificates are renewed")

    def health(self) -> NodeHealth:
        return NodeHealth.from_status(self.mx1.client.status())

    def endings(self, code: str) -> int:
        """Return how often mx1 has recorded the end of an alarm."""
        return sum(each["event"] == "alarm-ended" and each["code"] == code for each in read_events(self.mx1.directory))

    def connect_to_quarantine(self) -> smtplib.LMTP:
        assert self.lmtp_port is not None
        return smtplib.LMTP("127.0.0.1", self.lmtp_port, local_hostname="test", timeout=SECONDS)

    def hold(self, text: str = "spam\r\n") -> None:
        """Send a new message to the quarantine. Raises `OSError` if it is refused."""
        with self.connect_to_quarantine() as lmtp:
            lmtp.ehlo()
            lmtp.mail("a@example.net")
            lmtp.rcpt("b@example.org")
            code, reply = lmtp.data(f"Subject: {next(self._numbers)}\r\n\r\n{text}")
            if code != 250:
                raise smtplib.SMTPDataError(code, reply)
            self.held.append(reply.decode().split()[-1])

    def check(self) -> str:
        """Ask about a new sender on a new connection, and return the answer."""
        number = next(self._numbers)
        with PolicyClient(self.mx1.policy) as client:
            return client.ask(sender=f"a@sender-{number}.example", recipient=f"box-{number}@example.org")

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Send mail until the block ends. The clients go on after an error, as Postfix does."""
        done = threading.Event()

        def send() -> None:
            while not done.wait(TRAFFIC_SECONDS):
                with suppress(OSError, EOFError):
                    self.check()
                if self.lmtp_port is not None:
                    with suppress(OSError):
                        self.hold()

        thread = threading.Thread(target=send, daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def _add(self, name: str, options: Sequence[str]) -> Host:
        host = Host(name, self.folder, *free_ports(2))
        host.code = self._code
        host.options = options
        self.hosts.append(host)
        return host

    def _join(self, host: Host, role: str) -> None:
        members = self.mx1.client.members
        token = retried(lambda: str(members.invite(host.name, observer=role == "observer")), "an invitation")
        join_with_retries(
            host.directory, address=self.mx1.place, token=token, node=host.name, listen=host.place, product=PRODUCT
        )
        self._launch(host)

    def _launch(self, host: Host) -> None:
        self.stack.callback(host.kill)
        host.start()
