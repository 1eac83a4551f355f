"""A full quarantine behind a real Postfix: waiting mail is held once there is room, and a bounce reveals nothing."""

import re
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.e2e.quarantine_host import ANN, MARK, SENDER, MailHost
from tests.support.helpers import eventually

FORGED = f"forged@{DOMAIN}"
"""The bounces to this sender arrive in the test's mailbox."""


@pytest.fixture(scope="module")
def site(system_log: SystemLog, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[MailHost, RaftNode]]:
    with Hosts(2) as hosts, ExitStack() as stack:
        node = RaftNode(hosts, 1, tmp_path_factory.mktemp("full"))
        node.init()
        node.launch("--quarantine", "127.0.0.1:9779", "--quarantine-size", "50K")
        stack.callback(node.stop)
        node.wait_for_leader()
        yield MailHost(hosts, system_log, node), node


def marked(subject: str, kilobytes: int) -> str:
    return f"{MARK}Subject: {subject}\r\n\r\n" + ("x" * 98 + "\r\n") * 10 * kilobytes


def test_full_quarantine_accepts_mail_again_after_space_is_freed(site: tuple[MailHost, RaftNode]) -> None:
    host, node = site
    with host.postfix(master="pickup unix n - n 60 1 pickup\n") as postfix:

        def is_held_at_next_try(count: int) -> bool:
            postfix.flush()
            return postfix.log().count("held as") == count

        def wait_until_held(count: int) -> None:
            eventually(lambda: is_held_at_next_try(count), READY_SECONDS, "the message is held")

        def refuse_then_discard(subject: str, kilobytes: int) -> None:
            deferred = postfix.log().count("status=deferred")
            host.send(marked(subject, kilobytes), ANN)
            eventually(lambda: postfix.log().count("status=deferred") > deferred, what="the message waits")
            assert node.json_of("quarantine", "discard", "--sender", SENDER, "--yes")["discarded"] == 1

        host.send(marked("first", 30), ANN)
        wait_until_held(1)
        refuse_then_discard("beyond the size", 30)
        wait_until_held(2)
        node.output_of("quarantine", "settings", "messages=1")
        refuse_then_discard("beyond the count", 1)
        wait_until_held(3)
        assert host.release("beyond the count") == [ANN]
        assert postfix.delivered("beyond the count")


def test_bounce_does_not_reveal_the_quarantine(site: tuple[MailHost, RaftNode]) -> None:
    host, _ = site
    with host.postfix("maximal_queue_lifetime = 0\n") as postfix:
        with host.client() as smtp:
            smtp.sendmail(FORGED, [ANN], marked("too much", 60).encode())
        eventually(lambda: "Diagnostic-Code" in postfix.mailbox(), READY_SECONDS, "the bounce has arrived")
        eventually(lambda: not postfix.queued(), what="the queue is empty")
        bounce = postfix.mailbox()
        assert "451 4.3.0 temporary failure" in " ".join(bounce.split())
        assert re.findall(r"(?i)quarantine|raftcluster|lmtp|discard|:9779|51200", bounce) == []
