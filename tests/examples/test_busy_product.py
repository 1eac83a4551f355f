"""Busy threads in a product cause no election and no degraded verdict if its node runs in a `ServiceProcess`.

The time is itself the promise here, so leave the machine idle.
"""

import itertools
import secrets
import shutil
import socket
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster import Client
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports
from tests.support.python_pages import PRODUCT_FILES

MAIL_SECONDS = 60
CONNECTIONS = 4
GREYLISTED = "450 4.2.0"
LETTERS = str.maketrans("0123456789", "ghjklmnpqr")
numbers = itertools.count()


def send_new_senders(port: int, seconds: float) -> Counter[str]:
    """Count the replies. A degraded verdict lets a new sender pass, and an error gives 451."""
    replies: Counter[str] = Counter()
    end = time.monotonic() + seconds
    with socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS) as connection, connection.makefile() as lines:
        while time.monotonic() < end:
            connection.sendall(
                f"192.0.2.7 {str(next(numbers)).translate(LETTERS)}@example.net b@example.org\n".encode()
            )
            replies[lines.readline()[: len(GREYLISTED)]] += 1
    return replies


@pytest.mark.nightly
@pytest.mark.parametrize("style", ["threads", "asyncio"])
def test_three_busy_products_decide_every_mail_also_when_one_is_killed(style: str, tmp_path: Path) -> None:
    for name, source in {**PRODUCT_FILES, "secret": secrets.token_hex(32)}.items():
        (tmp_path / name).write_text(source)
    shutil.copy(Path(__file__).with_name("busy_gateway.py"), tmp_path)
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True))

    def start(name: str) -> Child:
        words = ["env", f"--chdir={tmp_path}", sys.executable, "busy_gateway.py", style, name, peers]
        product = Child(name, words, tmp_path / f"{name}.log", pipes=True)
        running.callback(product.stop, PATIENCE_SECONDS)
        return product

    def statuses() -> list:
        return [Client(tmp_path / name).status() for name in "abc"]

    def send_mail(seconds: float) -> list:
        return [pool.submit(send_new_senders, port, seconds) for port in ports.values() for _ in range(CONNECTIONS)]

    def replies_of(senders: list) -> Counter[str]:
        replies = sum((each.result() for each in senders), Counter())
        print(style, dict(replies))
        return replies

    with ExitStack() as running, ThreadPoolExecutor(3 * CONNECTIONS) as pool:
        products = {name: start(name) for name in "abc"}
        ports = {name: int(product.line(PATIENCE_SECONDS)) for name, product in products.items()}
        eventually(lambda: all(len(each["voters"]) == 3 for each in statuses()), PATIENCE_SECONDS)
        before = statuses()
        replies = replies_of(send_mail(MAIL_SECONDS))
        assert list(replies) == [GREYLISTED]
        assert [each["term"] for each in statuses()] == [each["term"] for each in before]
        stats = Client(tmp_path / "a").greylist.stats(consistency="linearizable")
        assert stats["records"] == replies.total()

        # The leader's product is killed under mail. Its node hands over, so the others decide every mail.
        leader = next(each["name"] for each in before if each["role"] == "leader")
        del ports[leader]
        senders = send_mail(10)
        eventually(lambda: Client(tmp_path / leader).greylist.stats()["records"] > stats["records"], PATIENCE_SECONDS)
        products[leader].kill()
        ports[leader] = int(start(leader).line(PATIENCE_SECONDS))
        assert list(replies_of(senders)) == [GREYLISTED]
        assert list(replies_of(send_mail(2))) == [GREYLISTED]
