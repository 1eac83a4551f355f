"""Pools and correspondents in a real Postfix, with the lines for main.cf that the manual has."""

import gzip
import re
from contextlib import ExitStack
from pathlib import Path

from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode
from tests.support import checkout
from tests.support.helpers import eventually

BOX = f"box@{DOMAIN}"


def test_known_correspondents_skip_greylisting(hosts: Hosts, system_log: SystemLog, tmp_path: Path) -> None:
    manual = (checkout.ROOT / "docs/mail/postfix.md").read_text()
    (lines,) = re.findall(r"```\n(smtpd_[^`]*policy_context[^`]*)```", manual)
    main = f"{lines}mynetworks = 192.0.2.0/24\ndefault_transport = smtp:[{hosts.address(2)}]\n"
    main += "smtpd_sasl_auth_enable = yes\n"  # The login comes by XCLIENT.
    master = "pickup unix n - n 1 1 pickup\nsmtp unix - - n - - smtp\n"
    postfix = Postfix(hosts, 1, system_log, "permit", main=main, master=master)
    remote = Postfix(hosts, 2, system_log, "permit", main="virtual_mailbox_domains = far.test\n")
    node = RaftNode(hosts, 1, tmp_path)

    def answer(sender: str) -> int:
        return postfix.send("203.0.113.7", sender, BOX, name="out1.far.test").recipient.code

    with ExitStack() as stack:
        for each in postfix, remote:
            stack.callback(each.close)
            each.launch()
        node.init()
        stack.callback(node.stop)
        node.serve()
        postfix.wait()
        remote.wait()

        assert postfix.send("198.51.100.7", BOX, "relayed@far.test").recipient.code == 554
        assert postfix.send("192.0.2.7", BOX, "local@far.test").recipient.code == 250
        login = postfix.send("198.51.100.7 LOGIN=box", BOX, "login@far.test")
        assert login.recipient.code == 250, login.transcript
        assert [answer(f"{name}@far.test") for name in ("relayed", "local", "login")] == [450, 250, 250]

        sendmail = ("sendmail", "-C", str(postfix.configuration), "-f", BOX, "script@far.test")
        assert hosts.run(1, *sendmail, stdin="Subject: order\n\n").returncode == 0
        for name in "login", "script":
            eventually(lambda: re.search(f"to=<{name}@.*status=sent", postfix.log()), 60, "it is sent")  # noqa: B023
        assert answer("script@far.test") == 450
        node.output_of("greylist", "learn", "-", stdin=postfix.log())
        assert answer("script@far.test") == 250
        (rotated := tmp_path / "mail.log.2.gz").write_bytes(gzip.compress(postfix.log().encode()))
        assert node.json_of("greylist", "learn", str(rotated)) == {"correspondents": 2}

        node.output_of("greylist", "settings", "delay=1")
        assert answer("news@far.test") == 450
        eventually(
            lambda: node.explain("203.0.113.7", "news@far.test", BOX)["rule"] == "waited", 60, "the wait is over"
        )
        assert postfix.send("198.51.100.9", "news@far.test", BOX, name="out2.far.test").recipient.code == 250
