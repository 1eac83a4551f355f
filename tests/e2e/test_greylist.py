"""Three hosts with a real Postfix share one greylist, so a sender gets consistent replies from all of them."""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode, settle
from tests.support.helpers import eventually

DELAY_SECONDS = 3
LONG_SECONDS = 600  # nobody passes before it is DELAY_SECONDS again, however slow the machine
CLIENT = "192.0.2.77"
RECIPIENT = f"box@{DOMAIN}"
ELECTION_SECONDS = 60.0


class Mail:
    """Hosts 1 to 3, each with a node of one cluster and a Postfix that asks it by the line that the node printed."""

    def __init__(self, hosts: Hosts, log: SystemLog, directory: Path) -> None:
        self.hosts = hosts
        self.nodes = {number: RaftNode(hosts, number, directory, deadline="4s") for number in hosts.numbers}
        self.postfix: dict[int, Postfix] = {}
        self._log = log

    def start(self) -> None:
        for number, node in self.nodes.items():
            node.init() if number == 1 else node.join(self.nodes[1])
            self.postfix[number] = Postfix(self.hosts, number, self._log, node.serve())
            self.postfix[number].launch()
        for postfix in self.postfix.values():
            postfix.wait()
        self.heal_all()
        self.configure(delay=DELAY_SECONDS)

    def heal_all(self) -> None:
        """Undo the faults: no host is cut off, all nodes run, three voters know one leader."""
        for number, node in self.nodes.items():
            self.hosts.heal(number)
            if not node.running:
                node.serve()
        settle(node.directory for node in self.nodes.values())

    def configure(self, **settings: Any) -> None:
        """Change settings; returns when every node has them."""
        changes = [f"{name}={value}" for name, value in settings.items()]
        wanted = self.nodes[1].json_of("greylist", "settings", *changes)
        for node in self.nodes.values():
            has_them = partial(self._has, node, wanted)
            eventually(has_them, ELECTION_SECONDS, f"{node.name} has {settings}")

    @staticmethod
    def _has(node: RaftNode, settings: Any) -> bool:
        return bool(node.json_of("greylist", "settings") == settings)

    def lead(self, number: int) -> None:
        """Make the node of this host the leader."""
        node = self.nodes[number]
        eventually(lambda: node.command("transfer", node.name).returncode == 0, ELECTION_SECONDS, f"{node.name} leads")

    def close(self) -> None:
        for postfix in self.postfix.values():
            postfix.close()
        for node in self.nodes.values():
            node.stop()


@pytest.fixture(scope="module")
def three_hosts(system_log: SystemLog, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mail]:
    with Hosts(3) as hosts:
        mail = Mail(hosts, system_log, tmp_path_factory.mktemp("greylist"))
        try:
            mail.start()
            yield mail
        finally:
            mail.close()


@pytest.fixture
def mail(three_hosts: Mail) -> Mail:
    """The shared hosts, with all faults undone. Each test uses a triplet of its own."""
    three_hosts.heal_all()
    return three_hosts


@pytest.mark.parametrize("kind", ["sender", "recipient"])
def test_entry_with_a_quoted_local_part_matches_what_postfix_sends(mail: Mail, kind: str) -> None:
    def send(local_part: str) -> int:
        addresses = {"sender": "quoted@example.org", "recipient": RECIPIENT, kind: f"{local_part}@{DOMAIN}"}
        return mail.postfix[1].send("198.51.100.9", addresses["sender"], addresses["recipient"]).recipient.code

    mail.nodes[1].json_of("greylist", "lists", "add", "allow", kind, f'"odd {kind}"@{DOMAIN}')
    assert (send(f'"odd {kind}"'), send(f'"other {kind}"')) == (250, 450)


def test_retried_mail_is_accepted_by_another_host_during_a_partition(mail: Mail) -> None:
    triplet = (CLIENT, "first@example.org", RECIPIENT)
    mail.configure(delay=LONG_SECONDS)
    mail.lead(1)

    first = mail.postfix[1].send(*triplet)
    assert first.recipient.code == 450, first.transcript
    assert re.search(r"4\.2\.0 .*Greylisted, retry in \d+ s", first.recipient.text), first.transcript
    assert first.message is None

    early = mail.postfix[2].send(*triplet)
    assert early.recipient.code == 450, "another host, before the delay: " + early.transcript
    assert re.search(r"Greylisted, retry in \d+ s", early.recipient.text), early.transcript
    mail.configure(delay=DELAY_SECONDS)

    mail.hosts.cut(1)
    eventually(lambda: mail.nodes[3].leader() in ("mx2", "mx3"), ELECTION_SECONDS, "the others have elected a leader")
    eventually(lambda: mail.nodes[3].explain(*triplet)["action"] == "pass", what="the delay is over")

    late = mail.postfix[3].send(*triplet, subject="after the delay")
    assert late.recipient.code == 250, "a third host, after the delay: " + late.transcript
    assert late.message is not None, late.transcript
    assert late.message.code == 250, late.transcript
    message = mail.postfix[3].delivered("after the delay")
    header = re.search(r"^X-Greylist: delayed (\d+) seconds", message, re.MULTILINE)
    assert header, message
    assert int(header[1]) >= DELAY_SECONDS, message

    mail.hosts.heal(1)
    known = eventually(
        lambda: _if_passed(mail.nodes[1].explain(*triplet)), ELECTION_SECONDS, "mx1 knows that it passed"
    )
    assert known["rule"] == "known"
    assert sum(row["deferred"] for row in known["seen_by"]) == 2
    assert sum(row["passed"] for row in known["seen_by"]) == 1
    assert len(known["seen_by"]) == 3, "each host has seen it once"

    again = mail.postfix[1].send(*triplet, subject="known by then")
    assert again.recipient.code == 250, again.transcript
    assert "X-Greylist" not in mail.postfix[1].delivered("known by then"), "only the first pass is worth a header"


def _if_passed(explained: Any) -> Any:
    return explained if explained["rule"] == "known" else None


def test_node_without_a_quorum_fails_open_or_closed_as_configured(mail: Mail) -> None:
    triplet = (CLIENT, "second@example.org", RECIPIENT)
    mail.configure(on_unavailable="pass")
    mail.hosts.cut(1)
    eventually(lambda: mail.nodes[1].leader() == "", ELECTION_SECONDS, "mx1 is without a leader")
    passed = mail.postfix[1].send(*triplet, subject="failed open")
    assert passed.recipient.code == 250, passed.transcript
    assert "X-Greylist" not in mail.postfix[1].delivered("failed open"), "nothing was waited for"

    mail.heal_all()
    assert mail.nodes[2].explain(*triplet)["rule"] == "new", "what was answered without the cluster is in no record"
    mail.configure(on_unavailable="defer")
    mail.hosts.cut(1)
    eventually(lambda: mail.nodes[1].leader() == "", ELECTION_SECONDS, "mx1 is without a leader")
    deferred = mail.postfix[1].send(*triplet)
    assert deferred.recipient.code == 450, deferred.transcript
    assert "4.3.0" in deferred.recipient.text, deferred.transcript
    assert deferred.message is None

    eventually(lambda: mail.nodes[2].leader() in ("mx2", "mx3"), ELECTION_SECONDS, "the others have a leader")
    served = mail.postfix[2].send(*triplet)
    assert (served.recipient.code, "4.2.0" in served.recipient.text) == (450, True), "the majority goes on deciding"


def test_postfix_fails_open_while_the_node_is_down(mail: Mail) -> None:
    triplet = (CLIENT, "third@example.org", RECIPIENT)
    mail.nodes[1].kill()
    passed = mail.postfix[1].send(*triplet, subject="no node")
    assert passed.recipient.code == 250, passed.transcript
    assert mail.postfix[1].delivered("no node")

    mail.nodes[1].serve()
    greylisted = mail.postfix[1].send(*triplet)
    assert (greylisted.recipient.code, "4.2.0" in greylisted.recipient.text) == (450, True), greylisted.transcript
