"""Shared files at full size: 100,000 recipients on three hosts, changed 100 times under traffic. It prints its figures."""

from __future__ import annotations

import os
import string
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random
from statistics import median
from threading import Event

import pytest

from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.mail_hosts.files_hosts import FilesHost, sharing, table
from tests.support.helpers import SEED, eventually

RECIPIENTS = 100_000
CHANGES = 100
QUIET_CHANGES = 5


@contextmanager
def traffic(hosts: list[FilesHost], users: list[str]) -> Iterator[Counter[int]]:
    """A client for each host that names valid recipients; the reply codes are counted at the end."""
    end, codes = Event(), Counter[int]()

    def ask(host: FilesHost) -> list[int]:
        random, found = Random(f"{SEED}{host.name}"), []
        while not end.wait(0.02):
            found.append(host.answer(random.choice(users)))
        return found

    with ThreadPoolExecutor(len(hosts)) as pool:
        clients = [pool.submit(ask, each) for each in hosts]
        try:
            yield codes
        finally:
            end.set()
        codes.update(code for each in clients for code in each.result())


@pytest.mark.timeout(1800)
def test_a_large_table_changes_under_traffic(system_log: SystemLog) -> None:
    random = Random(SEED)
    users = sorted({"".join(random.choices(string.ascii_lowercase, k=10)) for _ in range(RECIPIENTS)})
    staff = table(*users)
    with sharing(3, system_log, staff) as hosts:

        def change(number: int) -> float:
            """The seconds from the start of the command until all three accept a new recipient."""
            started = time.monotonic()
            done = hosts[number % 3].put("recipients.table", staff + table(f"new{number}"), "--wait", "60")
            assert done.returncode == 0, done.stdout + done.stderr
            assert [each.answer(f"new{number}") for each in hosts] == [250] * 3
            return time.monotonic() - started

        def show(what: str, seconds: list[float]) -> None:
            print(
                f"{what}: median {median(seconds):.2f} s, longest {max(seconds):.2f} s, load {os.getloadavg()[0]:.1f}"
            )

        print(f"\n{len(users)} recipients, {hosts[0].asked('files', 'list')['files'][-1]['size']} bytes stored")
        show(f"{QUIET_CHANGES} changes", [change(CHANGES + number) for number in range(QUIET_CHANGES)])
        with traffic(hosts, users) as codes:
            show(f"{CHANGES} changes under traffic", [change(number) for number in range(CHANGES)])
        print(f"replies to valid recipients meanwhile: {dict(codes)}")
        assert list(codes) == [250]

        with traffic(hosts, users) as codes:
            assert hosts[0].put("recipients.table", staff + "no-value\n").returncode == 4
            hosts[0].said("config", "set", "files/recipients.table", "no-value")
            eventually(lambda: hosts[0].said("files", "list").count("recipients.table, line 1") == 3, 60)
            for each in hosts:
                each.kill()
            for each in hosts:
                each.postfix.send("198.51.100.7", "sender@shop.test", f"{users[0]}@{DOMAIN}", subject="no node")
                each.postfix.delivered("no node")
        print(f"replies with a bad file in the cluster, and then without nodes: {dict(codes)}")
        assert list(codes) == [250]
        assert [each.answer("unknown") for each in hosts] == [550] * 3
