"""Two hosts with a node and a Postfix each, and the SMTP dialogues that are held with them."""

import itertools
import shutil
import smtplib
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from raftcluster.assembly.client import Client
from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.sites.instance import Instance
from tests.e2e.mail_hosts.sites.site import CLIENTS, DOMAIN
from tests.e2e.mail_hosts.sites.stand_ins import Arrival, stand_ins
from tests.e2e.node import READY_SECONDS, RaftNode, settle
from tests.support.commands import run
from tests.support.helpers import eventually

GREYLISTED = 0
"""This takes the place of the code of a reply that the greylist has caused."""
SERVE = ("--quarantine", "127.0.0.1:9779", "--nameserver", "none")


class MxPair:
    """mx1 is the primary MX, and may have a second instance. mx2 is the backup MX."""

    def __init__(self, hosts: Hosts, home: Path, arrivals: dict[str, list[Arrival]]) -> None:
        self.hosts = hosts
        self.primary = Instance(hosts, 1, home / "mx1")
        self.backup = Instance(hosts, 2, home / "mx2")
        self.second = Instance(hosts, 1, home / "second", is_default=False)
        self.instances = (self.primary, self.backup, self.second)
        self.nodes = {number: RaftNode(hosts, number, home / "nodes") for number in hosts.numbers}
        self.shared = home / "shared"
        self._arrivals = arrivals
        self._words = map("".join, itertools.product("ghijklmnopqrstuvwxyz", repeat=5))

    def new_word(self) -> str:
        """Return a word for a sender or a subject. The greylist takes it for neither a number nor an identifier."""
        return next(self._words)

    def quarantine(self, number: int):
        return Client(self.nodes[number].directory / "control.sock", timeout=READY_SECONDS).quarantine

    def command(self, instance: Instance, *arguments: str) -> CompletedProcess[str]:
        """Run `raftcluster postfix ...` for an instance, at its host."""
        number = 2 if instance is self.backup else 1
        with self.hosts.inside(number), pytest.MonkeyPatch.context() as patch:
            patch.setenv("MAIL_CONFIG", str(self.instances[number - 1].directory))
            return run(self.nodes[number].directory, "postfix", *arguments, "-c", str(instance.directory))

    def talk(
        self, port: int, client: str, sender: str, recipients: Sequence[str], text: str = "", host: int = 1
    ) -> tuple[int, ...]:
        """Return the code of the reply to each recipient. With a `text`, send it to those that are accepted."""
        with self.hosts.inside(2 if host == 1 else 1):  # `permit_inet_interfaces` ignores XCLIENT.
            smtp = smtplib.SMTP(self.hosts.address(host), port, "mail.far.example", READY_SECONDS)
        with closing(smtp):
            smtp.ehlo()
            if smtp.has_extn("starttls"):
                smtp.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                smtp.starttls()
            login = " LOGIN=ann" if client == "login" else ""
            smtp.docmd(f"XCLIENT ADDR={CLIENTS[client]} NAME=mail.far.example REVERSE_NAME=mail.far.example{login}")
            smtp.ehlo()
            smtp.mail(sender if "@" in sender else f"{sender}@far.example")
            replies = [smtp.rcpt(each) for each in recipients]
            codes = tuple(GREYLISTED if b"Greylisted" in reply else code for code, reply in replies)
            if text and 250 in codes and GREYLISTED not in codes:
                assert smtp.data(text)[0] == 250, "Postfix does not take the mail"
            smtp.quit()
        return codes

    def wait_for_queues(self) -> None:
        """A mail can move to a queue that was just looked at, so all must be empty many times in a row."""
        eventually(lambda: not any(each.has_work() for each in self.instances * 10), what="the queues are empty")

    def take_arrivals(self, subject: str) -> list[Arrival]:
        return sorted(self._arrivals.pop(subject, []))

    def held(self) -> dict[str, list[str]]:
        """Return the ids of the held messages, by the first words of their subjects."""
        found: dict[str, list[str]] = {}
        for each in self.quarantine(1).list(consistency="linearizable").messages:
            found.setdefault(each.reason.split()[0], []).append(each.id)
        return found

    def release(self, ids: Sequence[str], number: int) -> None:
        """Release these messages to all their recipients at one host, and discard them."""
        quarantine = self.quarantine(number)
        for message_id in ids:
            for recipient in quarantine.show(message_id, consistency="linearizable").recipients:
                quarantine.release(message_id, recipient.number)
            quarantine.discard(message_id)
        self.wait_for_queues()

    def clear(self) -> None:
        for each in self.instances:
            each.stop()
        for message_id in itertools.chain(*self.held().values()):
            self.quarantine(1).discard(message_id)
        self._arrivals.clear()


@contextmanager
def running_mx_pair() -> Iterator[MxPair]:
    with Hosts(2) as hosts, ExitStack() as stack:
        # pytest's own folders are closed to Postfix's daemons.
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sites-")))
        home.chmod(0o755)
        (home / "nodes").mkdir()
        with hosts.inside(1):
            mx_pair = MxPair(hosts, home, stack.enter_context(stand_ins()))
        for number in hosts.numbers:
            etc = Path("/etc/netns", hosts.namespace(number))  # `ip netns exec` mounts its content over that of /etc.
            etc.mkdir(parents=True)
            stack.callback(shutil.rmtree, etc)
            (etc / "resolv.conf").write_text(f"nameserver {hosts.address(1)}\n")
            (etc / "postfix").symlink_to(mx_pair.instances[number - 1].directory)
        stack.callback(hosts.start(1, "dnsmasq", _name_server(hosts), home / "dnsmasq.log").stop)
        for instance in mx_pair.instances:
            stack.callback(instance.stop)
        first, second = mx_pair.nodes.values()
        first.init()
        first.launch(*SERVE, "--files", str(mx_pair.shared))
        stack.callback(first.stop)
        first.wait_for_leader()
        second.join(first)
        second.launch(*SERVE)
        stack.callback(second.stop)
        eventually(lambda: hosts.listens(2, 10023, at="127.0.0.1"), READY_SECONDS, "mx2 serves")
        settle([first.directory, second.directory])
        first.output_of("greylist", "settings", "delay=1", "auto_allow=0")
        yield mx_pair


def _name_server(hosts: Hosts) -> list[str]:
    known = ("far.example", "mail.far.example", "else.example", DOMAIN, f"scanner.{DOMAIN}")
    records = [f"--host-record={name},198.18.0.7" for name in known]
    records += [f"--host-record=mx{number}.{DOMAIN},{hosts.address(number)}" for number in hosts.numbers]
    return ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", *records]
