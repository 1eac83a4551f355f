"""Mail from unknown senders, which greylisting must defer. Any other reply of Postfix means that it was not checked."""

import itertools
import smtplib
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime

from tests.e2e.daemons.postfix import DOMAIN
from tests.e2e.hosts import Hosts
from tests.support.helpers import eventually

PAUSE_SECONDS = 0.1
GREYLISTED = "450 4.2.0"
_SENDER_NUMBERS = itertools.count()
_LETTERS = str.maketrans("0123456789", "ghijklmnop")  # The greylist ignores the digits of a sender's address.


def offer_new_mail(hosts: Hosts, server: str, origin: int = 1) -> str:
    """Offer a mail that no node has seen, from the host `origin`. Return the codes of the reply to its recipient."""
    number = next(_SENDER_NUMBERS)
    with hosts.inside(origin), smtplib.SMTP(server, local_hostname=f"client.{DOMAIN}", timeout=60) as session:
        assert session.docmd("XCLIENT", f"ADDR=198.18.{number % 250}.7 NAME=client.{DOMAIN}")[0] == 220
        session.helo()
        session.mail(f"{str(number).translate(_LETTERS)}@example.net")
        code, text = session.rcpt(f"box@{DOMAIN}")
    return f"{code} {text.decode().split()[0]}"


@contextmanager
def all_mail_is_checked(hosts: Hosts, servers: Sequence[str], origin: int = 1) -> Iterator[None]:
    """Keep offering new mail to each server, from before the block until after it. All of it must be greylisted."""
    replies: dict[str, list[str]] = {server: [] for server in servers}
    ending = threading.Event()

    def keep_offering(server: str) -> None:
        while not ending.wait(PAUSE_SECONDS):
            began = datetime.now(UTC)
            replies[server].append(reply := offer_new_mail(hosts, server, origin))
            if reply != GREYLISTED:  # The times show which part of the nodes' logs explains it.
                print(f"{server} said {reply} between {began:%T.%f} and {datetime.now(UTC):%T.%f}")

    def wait_for_more_replies() -> None:
        counts = {server: len(replies[server]) for server in servers}
        eventually(
            lambda: any(each.done() for each in clients) or all(len(replies[s]) > counts[s] + 1 for s in servers),
            what="each Postfix has replied again",
        )

    with ThreadPoolExecutor(len(servers)) as pool:
        clients = [pool.submit(keep_offering, server) for server in servers]
        try:
            wait_for_more_replies()
            yield
            wait_for_more_replies()
        finally:
            ending.set()
    for client in clients:
        client.result()
    counted = {server: dict(Counter(each)) for server, each in replies.items()}
    print("replies:", counted)
    assert all(each.keys() == {GREYLISTED} for each in counted.values()), counted
