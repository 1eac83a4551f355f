"""Held mail reaches a second disk before its 250, however slow the link. `-rP` shows the figures.

The results depend on time, so run this on an idle machine.
"""

import smtplib
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from tests.chaos.network import Line, Network
from tests.e2e.node import settle
from tests.e2e.providers import Providers
from tests.released.releases import PREDECESSOR
from tests.support.helpers import SEED

pytestmark = pytest.mark.nightly(part="links")

LMTP_PORT = 9779
MEGABYTE = 1_000_000
THIN = Line(0.030, mbit=0.48)
WIDE = Line(0.030, mbit=10)


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Providers]:
    with Network(2, tmp_path, SEED) as network, closing(Providers(network, tmp_path)) as providers:
        yield providers


def form(pair: Providers, line: Line) -> None:
    first, second = pair.nodes.values()
    options = ("--nameserver", "none", "--quarantine", f"127.0.0.1:{LMTP_PORT}")
    first.init()
    first.serve(*options)
    second.join(first)
    second.serve(*options)
    settle([first.directory, second.directory])
    pair.network.set_lines({2: line})


def hold(pair: Providers, number: int, size: int) -> bool:
    """Send a message to mx1, and return whether mx2 has it at the moment of the 250."""
    body = Random(SEED + number).randbytes(size // 2).hex("\n", 450).replace("\n", "\r\n")
    with pair.network.inside(1), smtplib.LMTP("127.0.0.1", LMTP_PORT, local_hostname="mx1", timeout=600) as lmtp:
        lmtp.ehlo()
        lmtp.mail("sender@example.net")
        lmtp.rcpt("anna@example.org")
        code, reply = lmtp.data(f"Subject: offer\r\n\r\n{body}\r\n".encode())
        assert code == 250, reply
        return (pair.nodes[2].directory / "quarantine" / reply.split()[-1].decode()).exists()


def hold_at_once(pair: Providers, count: int, size: int) -> tuple[float, set[str]]:
    """Assert that each message has two copies. Return the bytes sent for each of theirs, and the alarms meanwhile."""
    began = time.monotonic()
    before = pair.network.sent_bytes(1)
    alarms: set[str] = set()
    with ThreadPoolExecutor(count) as pool:
        holds = [pool.submit(hold, pair, number, size) for number in range(count)]
        while wait(holds, 2.0).not_done:
            alarms.update(code for node in pair.nodes.values() for code in node.status()["alarms"])
    share = (pair.network.sent_bytes(1) - before) / (count * size)
    print(f"{count} x {size} bytes in {time.monotonic() - began:.1f} s, {share:.2f} times their size, alarms {alarms}")
    assert [each.result() for each in holds] == [True] * count
    return share, alarms & {"background", "no-leader", "quarantine-copies"}


@pytest.mark.parametrize(
    ("line", "count", "size"),
    [
        pytest.param(THIN, 1, 3 * MEGABYTE, id="60-kB-a-second"),
        pytest.param(THIN, 12, MEGABYTE // 4, id="twelve-at-60-kB-a-second"),
        pytest.param(Line(0.280, 0.014, loss=0.01), 5, 5 * MEGABYTE, id="far-and-lossy"),
        pytest.param(WIDE, 12, 4 * MEGABYTE, id="twelve-large"),
    ],
)
def test_each_message_is_copied_once_and_without_an_alarm(pair: Providers, line: Line, count: int, size: int) -> None:
    form(pair, line)
    share, alarms = hold_at_once(pair, count, size)
    assert share < 1.6
    assert not alarms


@pytest.mark.parametrize(("old", "line", "count"), [(2, THIN, 1), (2, WIDE, 12), (1, WIDE, 1)])
def test_message_is_copied_to_and_from_the_previous_release(
    pair: Providers, installed: Callable[[str], Path], old: int, line: Line, count: int
) -> None:
    pair.nodes[old].release = installed(PREDECESSOR)
    if old == 2:  # A cluster that this version has founded has features that the release lacks.
        pair.nodes[1].release = pair.nodes[2].release
        form(pair, Line())
        pair.nodes[1].stop()
        pair.nodes[1].release = None
        pair.nodes[1].serve("--nameserver", "none", "--quarantine", f"127.0.0.1:{LMTP_PORT}")
        settle(node.directory for node in pair.nodes.values())
        pair.network.set_lines({2: line})
    else:
        form(pair, line)
    share, _ = hold_at_once(pair, count, 2 * MEGABYTE)
    assert old == 1 or share < 1.6
