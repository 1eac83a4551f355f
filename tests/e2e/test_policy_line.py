"""Every `check_policy_service` restriction that an administrator is given, in a real Postfix."""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster.mail.greylist.machine.rules import Action
from raftcluster.mail.policy.postfix import postfix_line
from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, Reply, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode
from tests.support import checkout
from tests.support.helpers import eventually

UNANSWERED = "inet:127.0.0.1:10023"
RESTRICTION = re.compile(r"""check_policy_service\s+(?:\{(?:[^{}]|\{[^{}]*\})*\}|[^\s`'"]+)""")
"""The restriction with its argument. One with unbalanced braces is cut short, and Postfix refuses it."""
MENTION = "`default_action=DUNNO`"
"""A sentence may name this attribute alone. A value of several words needs braces, which only a restriction shows."""


def documented() -> dict[str, str]:
    """The restrictions in the documents and examples, each with the first file that has it."""
    found: dict[str, str] = {}
    for path in checkout.files():
        if path.suffix == ".md" or path.parts[0] == "examples":
            text = (checkout.ROOT / path).read_text()
            for restriction in RESTRICTION.findall(text):
                found.setdefault(restriction, str(path))
            alone = re.search(r"default_action\s*=.*", RESTRICTION.sub("", text).replace(MENTION, ""))
            assert alone is None, f"{path}: write the whole restriction, so that it is tested: {alone[0]}"
    return found


def reply_without_server(hosts: Hosts, system_log: SystemLog, restriction: str) -> Reply:
    """Postfix's reply to a recipient when the policy server does not answer."""
    postfix = Postfix(hosts, 1, system_log, restriction)
    try:
        postfix.start()
        return postfix.send("192.0.2.7", "a@example.net", f"b@{DOMAIN}").recipient
    finally:
        postfix.close()


def test_postfix_accepts_every_documented_restriction(hosts: Hosts, system_log: SystemLog) -> None:
    restrictions = documented()
    assert restrictions, "no document has a restriction"
    for restriction, path in restrictions.items():
        print(f"{path}: {restriction}")
        reply = reply_without_server(hosts, system_log, restriction)
        expected = (450, "4.3.0") if "DEFER_IF_PERMIT" in restriction else (250, "")
        assert reply.code == expected[0], reply
        assert expected[1] in reply.text, reply


@pytest.mark.parametrize(("on_unavailable", "code", "words"), [("defer", 450, "4.3.0"), ("pass", 250, "")])
def test_postfix_applies_the_default_action_when_the_policy_server_is_down(
    hosts: Hosts, system_log: SystemLog, on_unavailable: Action, code: int, words: str
) -> None:
    reply = reply_without_server(hosts, system_log, postfix_line(UNANSWERED, 2.0, on_unavailable))
    assert reply.code == code, reply
    assert words in reply.text, reply


@pytest.mark.parametrize("chroot", ["y", "n"])
def test_smtpd_connects_to_a_policy_socket_inside_the_queue_directory(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path, chroot: str
) -> None:
    postfix = Postfix(hosts, 1, system_log, "permit")
    node = RaftNode(hosts, 1, tmp_path)
    environment = ["env", f"MAIL_CONFIG={postfix.configuration}"]

    def administer(*command: str) -> str:
        done = hosts.run(1, *postfix.inside(), *environment, *command)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def is_greylisted() -> bool:
        reply = postfix.send("192.0.2.7", "a@example.net", f"b@{DOMAIN}").recipient
        return reply.code == 450 and "Greylisted" in reply.text

    with ExitStack() as stack:
        stack.callback(postfix.close)
        postfix.start()
        queue = administer("postconf", "-h", "queue_directory")
        node.init()
        serve = [*environment, *node.words("serve", "--policy", f"unix:{queue}/private/raftcluster")]
        output = tmp_path / "serve.log"
        stack.callback(hosts.start(1, "raftcluster", serve, output).stop)
        (restriction,) = eventually(lambda: RESTRICTION.findall(output.read_text()), what="the restriction is printed")
        administer("postconf", "-F", f"*/inet/chroot={chroot}")
        administer("postconf", "-e", f"smtpd_recipient_restrictions=reject_unauth_destination, {restriction}")
        postfix.reload()
        eventually(is_greylisted, what="mail is greylisted")


ONE_ANSWER = """
import socket
server = socket.create_server(("127.0.0.1", 10023))
while True:
    with server.accept()[0] as connection, connection.makefile("rb") as request:
        if b"\\n" in request:
            connection.sendall(b"action=DEFER\\n\\n")
"""
TWO_RECIPIENTS = """
import smtplib, sys
with smtplib.SMTP(sys.argv[1], int(sys.argv[2]), "client.example.net", timeout=60) as smtp:
    smtp.docmd("XCLIENT ADDR=192.0.2.7")
    smtp.ehlo()
    smtp.mail("a@example.net")
    print(*(smtp.rcpt(each)[0] for each in sys.argv[3:]))
"""


@pytest.mark.parametrize(("option", "codes"), [("", "450 450"), ("try_limit=1, ", "450 250")])
def test_postfix_retries_when_the_policy_server_closes_the_connection(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path, option: str, codes: str
) -> None:
    """This is why the printed restriction allows a retry, although that doubles the wait for a server that hangs."""
    restriction = postfix_line(UNANSWERED, 2.0, "pass").replace("timeout=", f"{option}timeout=")
    postfix = Postfix(hosts, 1, system_log, restriction)
    with ExitStack() as stack:
        stack.callback(postfix.close)
        stack.callback(hosts.start(1, "policy", [sys.executable, "-c", ONE_ANSWER], tmp_path / "policy.log").stop)
        postfix.start()
        eventually(lambda: hosts.listens(1, 10023, at="127.0.0.1"))
        done = hosts.run(
            1, sys.executable, "-c", TWO_RECIPIENTS, hosts.address(1), str(PORT), f"b@{DOMAIN}", f"c@{DOMAIN}"
        )
        assert done.stdout.strip() == codes, done.stderr
