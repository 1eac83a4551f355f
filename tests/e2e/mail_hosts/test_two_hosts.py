"""Two hosts with Postfix are rebooted in turn, while strangers, marked mail, changes and releases keep coming.

A reboot has the order of the systemd unit: Postfix ends, `serve` gets SIGTERM, `serve` starts, and Postfix starts when
the policy server listens. `REBOOTS` is their number.
"""

import os
import smtplib
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from raftcluster.assembly.defaults import POLICY_ADDRESS
from raftcluster.errors import RaftclusterError
from raftcluster.mail.policy.postfix import postfix_line
from tests.e2e.daemons.postfix import DOMAIN, PORT, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.quarantine_hosts import SENDER, QuarantineHosts, quarantine_hosts
from tests.e2e.quarantine_lines import MARKED_BY_SENDER
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

REBOOTS = int(os.environ.get("REBOOTS", "20"))
SECONDS = 120.0
UNIT_STOP_SECONDS = 60.0
PAUSE_SECONDS = 0.5
WHILE_DOWN = {"strangers deferred": 5, "changes made": 3, "mails accepted": 3, "mails released": 2}
"""A host stays down until the other one has done this much alone."""


class Traffic:
    """Four clients, each of which turns to the hosts in turn, but not to one that is being rebooted."""

    def __init__(self, site: QuarantineHosts) -> None:
        self._site = site
        self.running = [1, 2]
        self.counts: Counter[str] = Counter()
        self.faults: list[str] = []
        """What has gone wrong at a host that was running both before and after the attempt."""
        self.changes: list[str] = []
        self.accepted: list[str] = []
        self.released: list[str] = []
        self._released_ids: set[str] = set()
        self._lock = threading.Lock()
        self._ending = threading.Event()

    @contextmanager
    def flowing(self) -> Iterator[None]:
        """Run the clients during the `with` block."""
        with ThreadPoolExecutor(4) as pool:
            steps = (self._knock, self._change, self._send, self._release)
            clients = [pool.submit(self._repeat, step) for step in steps]
            try:
                yield
            finally:
                self._ending.set()
            for client in clients:
                client.result()

    def _repeat(self, step: Callable[[int, int], str]) -> None:
        for serial in count():
            if self._ending.wait(PAUSE_SECONDS):
                return
            running = self.running
            number = running[serial % len(running)]
            try:
                outcome = step(number, serial)
            except (OSError, RaftclusterError) as error:
                outcome = "attempts cut off by their host's reboot"
                if number in self.running:
                    outcome = "attempts failed at a running host"
                    self.faults.append(f"{step.__name__} at mx{number}: {error!r}")
            with self._lock:
                self.counts[outcome] += 1

    def _knock(self, number: int, serial: int) -> str:
        hosts = self._site.hosts
        with hosts.inside(number), smtplib.SMTP(hosts.address(number), PORT, "far.example", SECONDS) as smtp:
            smtp.ehlo()
            name = "".join(chr(ord("g") + int(digit)) for digit in str(serial))  # Numbers in a sender do not count.
            smtp.mail(f"{name}@far.example")
            code, text = smtp.rcpt(f"box@{DOMAIN}")
        if code == 250:
            return "strangers passed"
        if b"Greylisted" not in text:
            raise smtplib.SMTPResponseException(code, text)
        return "strangers deferred"

    def _change(self, number: int, serial: int) -> str:
        key = f"reboots/{serial}"
        self._site.client(number).config.set(key, serial)
        self.changes.append(key)
        return "changes made"

    def _send(self, number: int, serial: int) -> str:
        recipient = f"user{serial}@{DOMAIN}"
        self._site.send(number, f"mail {serial}", recipient)
        self.accepted.append(recipient)
        return "mails accepted"

    def _release(self, number: int, serial: int) -> str:
        """Release the newest mail, which may have been held a moment ago."""
        quarantine = self._site.client(number).quarantine
        newest = quarantine.search(limit=1, consistency="local").messages
        if not newest or newest[0].id in self._released_ids:
            return "looks without new mail"
        self._released_ids.add(newest[0].id)
        self.released.append(quarantine.release(newest[0].id, 1).address.decode())
        return "mails released"


def reboot(site: QuarantineHosts, traffic: Traffic, number: int) -> float:
    """Reboot a host, wait until it votes again, and return the seconds that its node took to stop."""
    traffic.running = [3 - number]
    site.postfix[number].stop()
    began = time.monotonic()
    site.nodes[number].stop(UNIT_STOP_SECONDS)
    seconds = time.monotonic() - began
    wanted = {what: traffic.counts[what] + more for what, more in WHILE_DOWN.items()}
    eventually(lambda: all(traffic.counts[what] >= wanted[what] for what in wanted), SECONDS, "the other host works")
    site.start(number)
    policy_port = int(POLICY_ADDRESS.rpartition(":")[2])
    eventually(lambda: site.hosts.listens(number, policy_port, at="127.0.0.1"), SECONDS, "the policy server listens")
    site.postfix[number].start()
    traffic.running = [1, 2]
    site.settle()
    print(f"mx{number} stopped in {seconds:.1f} s: {dict(traffic.counts)}", flush=True)
    return seconds


@pytest.mark.timeout(1800)
def test_rolling_reboots_keep_greylisting_active_and_lose_no_data(system_log: SystemLog, tmp_path: Path) -> None:
    policy = postfix_line(POLICY_ADDRESS, 2.0, "local")
    main = f"{MARKED_BY_SENDER}smtpd_recipient_restrictions = reject_unauth_destination, {policy}\n"
    with Hosts(2) as hosts, quarantine_hosts(hosts, system_log, tmp_path, main, deadline="2s") as site:
        greylist = site.client(1).greylist
        greylist.configure({"on_unavailable": "local", "delay": 3600})
        greylist.lists.add("allow", "sender", SENDER)
        site.settle()
        traffic = Traffic(site)
        try:
            with traffic.flowing():
                stops = [reboot(site, traffic, 1 + each % 2) for each in range(REBOOTS)]
        finally:
            print(dict(traffic.counts), *traffic.faults, sep="\n")
        print(f"{REBOOTS} reboots; the longest stop took {max(stops):.1f} s")

        def is_all_held() -> bool:
            return set(traffic.accepted) <= {row["first"] for row in site.held(1)}

        eventually(is_all_held, SECONDS, "every accepted mail is held")
        eventually(lambda: set(traffic.released) <= {to for _, to in site.deliveries()}, SECONDS, "releases arrive")
        site.settle()
        for number in hosts.numbers:
            held = site.held(number)
            ids = {row["id"] for row in held}
            assert set(traffic.accepted) <= {row["first"] for row in held}
            assert len(held) == len({row["first"] for row in held})
            eventually(lambda: ids <= site.files(number), SECONDS, f"mx{number} has every file")  # noqa: B023
            config = site.client(number).config
            assert [key for key in traffic.changes if config.get(key) is None] == []
        assert max(Counter(site.deliveries()).values()) == 1
        assert traffic.counts["strangers passed"] == 0
        assert traffic.faults == []
