"""Shared files at full size: 100,000 recipients on three hosts are changed 100 times under traffic.

The test prints the figures that it measures.
"""

import os
import statistics
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random
from threading import Event

import pytest

from raftcluster.assembly.client import Client
from raftcluster.mail.files.content import pack
from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.mail_hosts.files_hosts import FilesHost, recipients, sharing, table
from tests.support.helpers import SEED, eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

RECIPIENTS = int(os.environ.get("RECIPIENTS", "100000"))
CHANGES = 100


@contextmanager
def traffic(hosts: list[FilesHost], users: list[str]) -> Iterator[Counter[int]]:
    """A client for each host that names valid recipients; the reply codes are counted at the end."""
    end, codes = Event(), Counter[int]()

    def ask(host: FilesHost) -> list[int]:
        random, found = Random(f"{SEED}{host.name}"), []
        while not end.wait(0.05):
            found.append(host.answer(random.choice(users)))
        return found

    with ThreadPoolExecutor(len(hosts)) as pool:
        clients = [pool.submit(ask, each) for each in hosts]
        try:
            yield codes
        finally:
            end.set()
        codes.update(code for each in clients for code in each.result())


@pytest.mark.timeout(900)
def test_put_waits_until_all_hosts_have_loaded_a_large_table(system_log: SystemLog) -> None:
    staff, seconds = table(*recipients(RECIPIENTS)), []
    with sharing(3, system_log, staff) as hosts:
        for number, host in enumerate(hosts):
            started = time.monotonic()
            done = host.put("recipients.table", staff + table(f"new{number}"), "--wait", "60")
            assert [each.answer(f"new{number}") for each in hosts] == [250] * 3, done.stdout + done.stderr
            seconds.append(round(time.monotonic() - started, 2))
        print(f"\n{RECIPIENTS} recipients, from the start of `put` until all accept a new one: {seconds} s")
        print(f"load {os.getloadavg()[0]:.1f}")


@pytest.mark.timeout(1800)
def test_valid_recipients_are_accepted_during_recipient_table_updates(system_log: SystemLog) -> None:
    users = recipients(RECIPIENTS)
    staff, seconds = table(*users), []
    with sharing(3, system_log, staff) as hosts:
        clients = [Client(each.directory / "control.sock", timeout=120).files for each in hosts]
        with traffic(hosts, users) as codes:
            for number in range(CHANGES):
                files, started = clients[number % 3], time.monotonic()
                change = files.put("recipients.table", pack("", staff + table(f"new{number}")))
                files.results("recipients.table", change.revision, deadline=60)
                assert [each.answer(f"new{number}") for each in hosts] == [250] * 3
                seconds.append(time.monotonic() - started)
        print(f"\n{CHANGES} changes of {len(users)} recipients, load {os.getloadavg()[0]:.1f}")
        print(f"until all accept the new one: median {statistics.median(seconds):.2f} s, longest {max(seconds):.2f} s")
        print(f"replies to valid recipients meanwhile: {dict(codes)}")
        assert list(codes) == [250]

        with traffic(hosts, users) as codes:
            assert hosts[0].put("recipients.table", staff + "no-value\n").returncode == 4
            hosts[0].output_of("config", "set", "files/recipients.table", "no-value")
            eventually(lambda: hosts[0].output_of("files", "list").count("recipients.table, line 1") == 3, 60)
            for each in hosts:
                each.kill()
            for each in hosts:
                each.postfix.send("198.51.100.7", "sender@shop.test", f"{users[0]}@{DOMAIN}", subject="no node")
                each.postfix.delivered("no node")
        print(f"replies with a bad file in the cluster, and then without nodes: {dict(codes)}")
        assert list(codes) == [250]
        assert [each.answer("unknown") for each in hosts] == [550] * 3
