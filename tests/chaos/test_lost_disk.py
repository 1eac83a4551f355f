"""A host is killed and its disk destroyed while it holds mail. Each acknowledged message can still be released.

The nodes are real processes on the loopback. Half of the mail arrives through a worker's `hold`, and half by LMTP.
"""

import os
import shutil
import smtplib
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Client, Envelope, RaftclusterError, Worker
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually
from tests.support.quarantine_nodes import address, message
from tests.support.smtp_server import SmtpServer

SERVE = """
import sys, raftcluster
with raftcluster.Service(sys.argv[1], quarantine=("127.0.0.1", 0), release=sys.argv[2], nameservers="none") as service:
    service.wait()
"""
SENDERS = 8
ACKNOWLEDGED = 24


@pytest.fixture
def postfix() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


@pytest.fixture
def hosts(tmp_path: Path, postfix: SmtpServer) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    founder = address()
    processes = {}
    with ExitStack() as running:
        client = running.enter_context(Client(tmp_path / "mx1"))
        for name in ("mx1", "mx2", "mx3"):
            if name == "mx1":
                raftcluster.init(tmp_path / name, cluster="mail", node=name, listen=founder)
            else:
                token = str(client.members.invite(name, addresses=["127.0.0.1"]))
                join_with_retries(tmp_path / name, address=founder, token=token, node=name, listen=address())
            command = [sys.executable, "-c", SERVE, str(tmp_path / name), f"127.0.0.1:{postfix.port}"]
            processes[name] = running.enter_context(subprocess.Popen(command))
            running.callback(processes[name].kill)
            eventually(partial(succeeds, lambda name=name: client.members.get(name).role == "voter"), what="a vote")
        yield processes


def succeeds(call: Callable[[], object]) -> object:
    with suppress(RaftclusterError):
        return call()
    return False


def hold_by_call(worker: Worker, content: bytes) -> str:
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    return worker.quarantine.hold(envelope, content)


def hold_by_lmtp(quarantine: str, content: bytes) -> str:
    host, _, port = quarantine.partition(":")
    with smtplib.LMTP(host, int(port), local_hostname="localhost") as lmtp:
        lmtp.ehlo()
        lmtp.mail("a@example.net")
        lmtp.rcpt("b@example.org")
        code, reply = lmtp.data(content)
        if code != 250:
            raise smtplib.SMTPDataError(code, reply)
        return reply.split()[-1].decode()


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_acknowledged_mail_survives_the_loss_of_its_host(
    tmp_path: Path, hosts: dict[str, subprocess.Popen[bytes]], postfix: SmtpServer
) -> None:
    acknowledged: dict[str, bytes] = {}
    is_killed = threading.Event()

    def send_until_killed(hold: Callable[[bytes], str]) -> None:
        while not is_killed.is_set():
            content = message(os.urandom(8).hex(), 300)
            with suppress(RaftclusterError, OSError):
                acknowledged[hold(content)] = content
            if len(acknowledged) >= ACKNOWLEDGED:
                hosts["mx1"].kill()
                is_killed.set()

    with Worker(tmp_path / "mx1", patience=0) as worker, ThreadPoolExecutor(SENDERS) as pool:
        ways = [partial(hold_by_call, worker), partial(hold_by_lmtp, worker.status()["quarantine"]["address"])]
        senders = [pool.submit(send_until_killed, ways[number % 2]) for number in range(SENDERS)]
        try:
            eventually(is_killed.is_set, what="enough acknowledged messages")
        finally:
            is_killed.set()
        for sender in senders:
            sender.result()
    hosts["mx1"].wait()
    shutil.rmtree(tmp_path / "mx1")

    with Client(tmp_path / "mx2") as survivor:
        eventually(partial(succeeds, survivor.quarantine.list), what="a new leader")
        for message_id in acknowledged:
            survivor.quarantine.release(message_id, 1)
    assert [each.data for each in postfix.taken] == [content + b".\r\n" for content in acknowledged.values()]
