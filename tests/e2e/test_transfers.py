"""Checks do not wait behind held mail or a snapshot: `./run test tests/e2e/test_transfers.py -rP`.

The leader's line is thin, and has a queue of a second. The results depend on time, so run this on an idle machine.
"""

import smtplib
import statistics
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import pytest

from raftcluster.internal import limits
from tests.chaos.network import Line
from tests.e2e.node import settle
from tests.e2e.providers import Providers, unchecked
from tests.support.helpers import SEED, eventually

pytestmark = pytest.mark.nightly(part="links")

LINES = {1: Line(0.030, mbit=10, queue=1.0)}
MEGABYTE = 1_000_000
TRANSFER_MEGABYTES = 20
TRANSFER_SECONDS = 120.0
QUARANTINE_PORT = 9779


def form_pair(providers: Providers, *options: str) -> None:
    """Run mx1 and mx2 with these options of `serve`. Each check then needs the line of mx1."""
    first = providers.nodes[1]
    second = providers.nodes[2]
    first.init()
    first.serve("--nameserver", "none", *options)
    second.join(first)
    second.serve("--nameserver", "none", *options)
    settle([first.directory, second.directory])
    providers.client(1).transfer(first.name)


@contextmanager
def checking_promptly(providers: Providers) -> Iterator[None]:
    """Make the line thin, and assert that mx1 checks its mail promptly during the block."""
    providers.network.set_lines(LINES)
    with providers.new_senders([1], per_second=10) as checks:
        yield
    ninth_decile = statistics.quantiles([check.seconds for check in checks], n=10)[-1]
    print(f"{unchecked(checks)} of {len(checks)} unchecked, and nine in ten within {ninth_decile:.2f} s")
    assert unchecked(checks) == 0
    assert ninth_decile < 0.3


def test_mail_checks_continue_while_a_large_quarantined_message_is_replicated(providers: Providers) -> None:
    form_pair(providers, "--quarantine", f"127.0.0.1:{QUARANTINE_PORT}")
    body = Random(SEED).randbytes(TRANSFER_MEGABYTES * MEGABYTE // 2).hex("\n", 450)
    copies = providers.nodes[2].directory / "quarantine"
    term = providers.term(1)
    with checking_promptly(providers):
        with providers.network.inside(1), smtplib.LMTP("127.0.0.1", QUARANTINE_PORT, local_hostname="mx1") as lmtp:
            lmtp.sendmail("sender@example.net", ["anna@example.org"], f"X-Spam: Yes\nSubject: offer\n\n{body}\n")
        eventually(
            lambda: any(each.is_file() and each.stat().st_size > len(body) for each in copies.rglob("*")),
            TRANSFER_SECONDS,
            "mx2 has a copy",
        )
    assert providers.term(1) == term


def test_mail_checks_continue_while_a_new_member_receives_a_snapshot(providers: Providers) -> None:
    form_pair(providers)
    for number in range(limits.LOG_KEEP_ENTRIES):  # The log must lose its beginning, or mx3 would get entries.
        providers.client(1).config.set("small", number)
    random = Random(SEED)
    for number in range(TRANSFER_MEGABYTES):
        providers.client(1).config.set(f"large/{number}", random.randbytes(MEGABYTE))
    leader_log = providers.nodes[1].directory.with_suffix(".log")
    sent_before = leader_log.read_text().count("rows as of entry")
    term = providers.term(1)
    providers.nodes[3].join(providers.nodes[1])
    with checking_promptly(providers):
        providers.start(3)
        eventually(lambda: len(providers.client(1).status()["voters"]) == 3, TRANSFER_SECONDS, "mx3 votes")
    assert leader_log.read_text().count("rows as of entry") == sent_before + 1
    assert providers.term(1) == term
