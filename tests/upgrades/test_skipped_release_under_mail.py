"""A product goes from its release 1 straight to its release 3, in real processes, and defers no mail."""

import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Client, ServiceProcess
from tests.support.checkout import ROOT
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually, free_ports
from tests.upgrades import gateway

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.nightly]

RECIPIENTS = [f"user{number}@example.org" for number in range(20)]
MAIL_INTERVAL = 0.02


class MailHost:
    """A host that gets mail from a domain of its own for as long as it runs."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.client = Client(directory)
        self.replies: list[str] = []
        self._running = ExitStack()
        self.mail = ExitStack()
        """Closing it ends the mail to this host."""

    def start(self, release: int) -> None:
        service = ServiceProcess(self.directory, app=f"{gateway.__name__}:release{release}", ready_seconds=60)
        self.worker = self._running.enter_context(service).worker
        stopping = threading.Event()
        mail = threading.Thread(target=self._receive, args=(release, stopping))
        mail.start()
        self.mail.callback(mail.join)
        self.mail.callback(stopping.set)

    def stop(self) -> None:
        self.mail.close()
        self._running.close()

    def _receive(self, release: int, stopping: threading.Event) -> None:
        while not stopping.wait(MAIL_INTERVAL):
            self.replies.append(gateway.on_data(self.worker, release, self.directory.name, RECIPIENTS))

    def may_stop(self) -> bool:
        return self.client.status()["may_stop"]

    def version(self) -> int:
        return self.client.status()["schemas"]["senders"]


def wait_for_mail(*hosts: MailHost) -> None:
    goals = [len(each.replies) + 25 for each in hosts]
    eventually(lambda: all(len(each.replies) >= goal for each, goal in zip(hosts, goals, strict=True)))


def test_release_1_is_upgraded_to_release_3_without_a_deferral(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    hosts = first, second, third = [MailHost(tmp_path / f"mx{number}") for number in range(3)]
    addresses = [("127.0.0.1", port) for port in free_ports(3)]
    with ExitStack() as running:
        for host, listen in zip(hosts, addresses, strict=True):
            name = host.directory.name
            if host is first:
                raftcluster.init(host.directory, cluster="mail", node=name, listen=listen)
            else:
                how = {"address": addresses[0], "token": str(first.client.members.invite(name)), "listen": listen}
                join_with_retries(host.directory, node=name, machines=gateway.release1, **how)
            running.callback(host.stop)
            host.start(1)

        for host in (first, second):
            wait_for_mail(*hosts)
            eventually(host.may_stop)
            host.stop()
            host.start(3)
        wait_for_mail(*hosts)
        eventually(third.may_stop)
        third.stop()
        eventually(lambda: not first.may_stop() and not second.may_stop())
        for _ in range(4):
            wait_for_mail(first, second)
        assert first.version() == second.version() == 1

        third.start(3)
        eventually(lambda: {each.version() for each in hosts} == {3})
        wait_for_mail(*hosts)
        for host in hosts:
            host.mail.close()
        assert gateway.Senders3(third.worker).list() == ["mx0", "mx1", "mx2"]
        first.client.verify().check()
    for host in hosts:
        assert host.replies == [f"250 {number + 1}" for number in range(len(host.replies))]
    print("messages:", [len(each.replies) for each in hosts])


def test_the_product_passes_strict_type_checking() -> None:
    words = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", gateway.__file__]
    checked = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout
