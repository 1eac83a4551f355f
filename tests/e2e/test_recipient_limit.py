"""examples/recipient_limit.py on three hosts, behind real Postfix instances with Cyrus SASL.

Postfix is configured with the manual's lines for main.cf.
"""

import re
import smtplib
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event

import psutil
import pytest

from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode, settle
from tests.support import checkout
from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient

LIMIT = 150
SECONDS = 60.0
PASSWORD = "correct horse"
LOGINS = ("anna", "Anna", "ANNA", "ben")
ACCEPTED, OVER_LIMIT, NOT_COUNTED = "250 2.1.5", "450 4.7.1", "450 4.3.0"


class Mx:
    """A host with Postfix and the example."""

    def __init__(self, hosts: Hosts, number: int, folder: Path, system_log: SystemLog, stack: ExitStack) -> None:
        self._hosts, self._number, self._stack = hosts, number, stack
        self.node = RaftNode(hosts, number, folder)
        self._program = [sys.executable, str(checkout.ROOT / "examples/recipient_limit.py"), str(self.node.directory)]
        (lines,) = re.findall(r"```\n(smtpd_[^`]*)```", (checkout.ROOT / "examples/README.md").read_text())
        patient = "smtpd_error_sleep_time = 0\nsmtpd_soft_error_limit = 1000\nsmtpd_hard_error_limit = 1000\n"
        self.postfix = Postfix(hosts, number, system_log, "permit", main=lines + patient)
        stack.callback(self.postfix.close)
        self.postfix.admit(LOGINS, PASSWORD)
        self.postfix.launch()

    def run(self, *arguments: str, stdin: str = "") -> str:
        done = self._hosts.run(self._number, *self._program, *arguments, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def serve(self) -> None:
        log = self.node.directory.with_suffix(".log")
        self.main = self._hosts.start(self._number, self.node.name, [*self._program, "serve"], log)
        self._stack.callback(self.main.kill)

    def workers(self) -> list[psutil.Process]:
        """Return both workers, once they are ready."""

        def ready() -> list[psutil.Process]:
            assert self.main.alive()
            log = self.main.log.read_text()
            found = [each for each in self.main.counters.children() if f"[{each.pid}]: worker ready" in log]
            return found if len(found) == 2 else []

        return eventually(ready, SECONDS, f"{self.node.name} has two workers")

    def message(self, login: str = "") -> smtplib.SMTP:
        """A session after MAIL FROM."""
        with self._hosts.inside(self._number):
            smtp = smtplib.SMTP(self._hosts.address(self._number), PORT, "client.test", SECONDS)
        self._stack.enter_context(closing(smtp))
        smtp.ehlo()
        if login:
            smtp.login(login, PASSWORD)
        assert smtp.mail(f"sender@{DOMAIN}")[0] == 250
        return smtp

    def ask(self, **attributes: str) -> str:
        """The action for a request on a connection of its own."""
        with self._hosts.inside(self._number), PolicyClient("inet:127.0.0.1:10031") as client:
            return client.ask(**attributes)


def rcpt(smtp: smtplib.SMTP, name: str) -> str:
    code, text = smtp.rcpt(f"{name}@{DOMAIN}")
    return f"{code} {text.decode().split()[0]}"


def has_ended(process: psutil.Process) -> bool:
    try:
        return bool(process.status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def site(hosts: Hosts, system_log: SystemLog, tmp_path: Path) -> Iterator[list[Mx]]:
    with ExitStack() as stack:
        first, *others = site = [Mx(hosts, number, tmp_path, system_log, stack) for number in hosts.numbers]
        first.node.init()
        first.serve()
        eventually((first.node.directory / "workers.sock").exists, SECONDS, "the first node runs")
        for mx in others:
            token = first.node.output_of("invite", mx.node.name, "--address", mx.node.address.partition(":")[0])
            mx.run("join", first.node.address, "--node", mx.node.name, "--listen", mx.node.address, stdin=token)
            mx.serve()
        for mx in site:
            mx.workers()
            mx.postfix.wait()
        settle(mx.node.directory for mx in site)
        yield site


@pytest.mark.nightly
def test_recipient_limit_is_enforced_exactly_across_a_leader_failover(site: list[Mx]) -> None:
    site[2].run("set-limit", "*", str(LIMIT))
    leader = site[0].node.leader()
    victim, second, third = sorted(site, key=lambda mx: mx.node.name != leader)
    accepted: list[Mx] = []
    under_way, resumed, ended = Event(), Event(), Event()

    def send(mx: Mx, login: str) -> smtplib.SMTP:
        """Add recipients to one message until the limit is reached. One that may have been counted is repeated."""
        smtp = mx.message(login)
        for number in range(LIMIT + 1):
            if number == 20:  # So some of the limit is left after the kill, however late that comes.
                assert resumed.wait(SECONDS)
            while (reply := rcpt(smtp, f"r{number}")) == NOT_COUNTED:
                assert not ended.is_set()
            if reply == OVER_LIMIT:
                return smtp
            assert reply == ACCEPTED
            accepted.append(mx)
            if len(set(accepted)) == len(site):
                under_way.set()
        raise AssertionError(f"{login} has passed the limit")

    with ThreadPoolExecutor(6) as pool, ExitStack() as stack:
        stack.callback(ended.set)
        senders = [pool.submit(send, mx, login) for mx in site for login in ("Anna", "ANNA")]
        orphans = victim.workers()
        assert under_way.wait(SECONDS), [each.exception() for each in senders if each.done()]
        victim.main.kill()
        before = len(accepted)
        resumed.set()
        eventually(lambda: all(map(has_ended, orphans)), what="the workers have followed their parent")
        assert rcpt(victim.message(), "incoming") == ACCEPTED
        assert rcpt(victim.message("ben"), "outgoing") == NOT_COUNTED
        eventually(lambda: len(accepted) > before + 2, SECONDS, "the other hosts go on")
        victim.serve()
        sessions = [each.result(SECONDS) for each in senders]
    assert len(accepted) == LIMIT
    assert victim.run("show", f"Anna@{DOMAIN}") == f"anna@{DOMAIN}: {LIMIT} of {LIMIT} recipients in the last hour\n"
    assert [rcpt(mx.message("anna"), "more") for mx in site] == [OVER_LIMIT] * 3
    assert rcpt(second.message("ben"), "other") == ACCEPTED
    assert sessions[0].data(b"Subject: many\r\n\r\n")[0] == 250

    # Postfix repeats a request when it finds its worker dead. The replacement does not count a recipient again.
    third.run("reset", f"ANNA@{DOMAIN}")
    smtp = second.message("anna")
    assert rcpt(smtp, "twice") == ACCEPTED
    for worker in (killed := second.workers()):
        worker.kill()
    eventually(lambda: not set(killed) & set(second.workers()), SECONDS, "the workers are replaced")
    assert rcpt(smtp, "twice") == ACCEPTED
    assert second.ask(sasl_username=f"anna@{DOMAIN}", protocol_state="DATA") == "DUNNO"
    assert third.run("show", f"anna@{DOMAIN}").startswith(f"anna@{DOMAIN}: 1 of ")

    for mx in victim, second:
        workers = mx.workers()
        assert mx.main.stop() == 0
        assert not any(each.is_running() for each in workers)
    assert rcpt(third.message("ben"), "alone") == NOT_COUNTED
    assert third.ask(sasl_username="") == "DUNNO"
    assert [mx.node.name for mx in site if "Traceback" in mx.main.log.read_text()] == []
