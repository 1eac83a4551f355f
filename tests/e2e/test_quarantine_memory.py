"""Twenty mails of 10 MB at once leave real processes below 250 MB, and checks are decided meanwhile."""

import re
import smtplib
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import LongDeadlineServed, Served, ServedCluster

pytestmark = pytest.mark.usefixtures("real_nodes")

MAILS = 20
MAIL_BYTES = 10_000_000
MOST_BYTES = 250_000_000
LINES = (b"\r\n", b"x" * 76 + b"\r\n", b"x" * 998 + b"\r\n", b"x")


class Holding(LongDeadlineServed):
    """A node that runs the quarantine."""

    def command(self) -> list[str]:
        return [*super().command(), "--quarantine", "127.0.0.1:0", "--nameserver", "none"]


def mail(number: int) -> bytes:
    line = LINES[number % len(LINES)]
    return b"Subject: %d\r\n\r\n%s\r\n" % (number, line * (MAIL_BYTES // len(line)))


def peak_bytes(node: Served) -> int:
    """Return the most resident memory that the process has ever had, which the kernel notes."""
    return 1024 * int(re.findall(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{node.pid}/status").read_text())[0])


@pytest.mark.nightly
def test_memory_stays_bounded_while_quarantining_many_large_messages(tmp_path: Path) -> None:
    with ServedCluster(tmp_path, 2, Holding) as cluster, ExitStack() as stack:
        taking = cluster.nodes[0]
        copying = cluster.admit()
        host, port = taking.client.status()["quarantine"]["address"].split(":")
        policy = stack.enter_context(PolicyClient(taking.policy))
        clients = [
            stack.enter_context(closing(smtplib.LMTP(host, int(port), "mx1", timeout=120))) for _ in range(MAILS)
        ]
        for number, client in enumerate(clients):
            client.ehlo()
            client.mail("a@example.net")
            client.rcpt("b@example.org")
            assert client.docmd("DATA")[0] == 354
            client.send(mail(number))
        for client in clients:  # No mail ends before all have been sent, so they are in progress at once.
            client.send(b".\r\n")
        ids = []
        for number, client in enumerate(clients):
            assert policy.ask(sender=f"s{number}@example.net", instance=str(number)).startswith("DEFER_IF_PERMIT")
            code, text = client.getreply()
            assert code == 250
            ids.append(text.decode().split()[-1])

        files = [copying.directory / "quarantine" / message_id for message_id in ids]
        eventually(lambda: all(file.exists() for file in files), what="the copies")
        for number, file in enumerate(files):
            is_whole = file.read_bytes() == mail(number)
            assert is_whole
        print(f"peaks of {peak_bytes(taking)} bytes where the mail is taken, {peak_bytes(copying)} where it is copied")
        assert peak_bytes(taking) < MOST_BYTES
        assert peak_bytes(copying) < MOST_BYTES
