"""The findings of `postfix check` match the behavior of a running Postfix, and `postfix lines` fixes them."""

import json
import re
import smtplib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from raftcluster.assembly.client import Client
from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.e2e.quarantine_lines import MARKED_BY_SENDER, MASTER_LINES
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

SENDER = "someone@example.org"
ANN = f"ann@{DOMAIN}"
BOB = f"bob@{DOMAIN}"
MARK = "X-Spam-Flag: YES\r\n"
SERVICES = "smtp unix - - n - - smtp\nscache unix - - n - 1 scache\ntlsmgr unix - - n - 1 tlsmgr\n"
RULE = MARKED_BY_SENDER.replace("X-Spam:", "X-Spam-Flag:")
ALIAS = f"virtual_alias_domains = lists.example\nvirtual_alias_maps = inline:{{ info@lists.example={ANN} }}\n"
FILTER = "content_filter = smtp:[127.0.0.1]:10025\nreceive_override_options = no_address_mappings\n"
RETURN_PORT = """\
127.0.0.1:10025 inet n - n - - smtpd -o content_filter= -o myhostname=filtered.test -o smtpd_recipient_restrictions=
  -o receive_override_options=no_unknown_recipient_checks,no_header_body_checks
"""
WITHOUT_GREYLISTING = ("--policy", "none")


class CheckedMailHost:
    """One host with a node, which reads the configuration of the Postfix that the test has started."""

    def __init__(self, hosts: Hosts, log: SystemLog, node: RaftNode, link: Path) -> None:
        self._hosts = hosts
        self._log = log
        self._node = node
        self._link = link
        self._client = Client(node.directory / "control.sock", timeout=READY_SECONDS)

    @contextmanager
    def running(self, main: str = "", master: str = "", policy: str = "permit") -> Iterator[Postfix]:
        main = f"inet_interfaces = all\n{main}"
        self._postfix = Postfix(self._hosts, 1, self._log, policy, main=main, master=SERVICES + master)
        with ExitStack() as stack:
            stack.callback(self._postfix.close)
            self._postfix.start()
            stack.callback(lambda: print(self._postfix.log()))
            self._link.symlink_to(self._postfix.configuration)
            stack.callback(self._link.unlink)
            yield self._postfix

    def findings(self, *options: str) -> list[tuple[str, str]]:
        done = self._node.command("postfix", "check", "--json", "-c", str(self._link), *options)
        return [(each["level"], each["setting"]) for each in json.loads(done.stdout)["findings"]]

    def run_lines(self, *options: str) -> None:
        lines = self._node.output_of("postfix", "lines", "-c", str(self._link), *options)
        done = self._hosts.run(1, "sh", "-e", stdin=lines)
        assert done.returncode == 0, done.stderr
        self._postfix.reload()
        assert self.findings(*options) == []

    def has_alarm(self) -> bool:
        return "postfix" in self._client.status()["alarms"]

    def send(self, message: str, recipient: str) -> None:
        with self._hosts.inside(2):
            smtp = smtplib.SMTP(self._hosts.address(1), PORT, "client.example.org", READY_SECONDS)
        with smtp:
            smtp.sendmail(SENDER, [recipient], message.encode())

    def release(self, subject: str, recipient: str) -> None:
        quarantine = self._client.quarantine

        def held() -> list[str]:
            return [each.id for each in quarantine.list(consistency="local").messages if each.reason == subject]

        (message_id,) = eventually(held, READY_SECONDS, f"the message {subject!r} is held")
        numbers = {each.address.decode(): each.number for each in quarantine.show(message_id).recipients}
        quarantine.release(message_id, numbers[recipient])

    def delivered_to(self, subject: str) -> list[str]:
        self._postfix.delivered(subject)
        eventually(lambda: not self._postfix.queued(), what="the queue is empty")
        return sorted(re.findall(r"^Delivered-To: (.*)$", "".join(self._postfix.found(subject)), re.MULTILINE))


@pytest.fixture(scope="module")
def site(system_log: SystemLog, tmp_path_factory: pytest.TempPathFactory) -> Iterator[CheckedMailHost]:
    folder = tmp_path_factory.mktemp("check")
    with Hosts(2) as hosts, ExitStack() as stack:
        node = RaftNode(hosts, 1, folder)
        node.init()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("MAIL_CONFIG", str(folder / "postfix"))
            node.launch("--quarantine", "127.0.0.1:9779", "--nameserver", "none")
        stack.callback(node.stop)
        eventually(lambda: node.command("status").returncode == 0 and node.leader(), READY_SECONDS, "the node leads")
        yield CheckedMailHost(hosts, system_log, node, folder / "postfix")


def test_misordered_postfix_restrictions_are_reported_and_fixed(site: CheckedMailHost) -> None:
    with site.running(policy="permit, check_policy_service inet:127.0.0.1:10023") as postfix:
        assert ("warning", "smtpd_recipient_restrictions") in site.findings()
        assert postfix.send("192.0.2.1", SENDER, ANN).recipient.code == 250
        site.run_lines()
        assert postfix.send("192.0.2.1", SENDER, ANN).recipient.code == 450


@pytest.mark.parametrize(
    ("main", "master", "logged"),
    [
        (RULE.replace("9779", "9797"), MASTER_LINES, "Connection refused"),
        (
            f"{RULE}lmtp_tls_security_level = encrypt\n",
            MASTER_LINES.replace(" -o lmtp_tls_security_level=none", ""),
            "TLS is required",
        ),
    ],
    ids=["wrong port", "mandatory TLS"],
)
def test_broken_quarantine_configuration_raises_an_alarm_until_fixed(
    site: CheckedMailHost, main: str, master: str, logged: str, request: pytest.FixtureRequest
) -> None:
    subject = request.node.callspec.id
    with site.running(main, master) as postfix:
        site.send(f"{MARK}Subject: stalled\r\n\r\nText\r\n", ANN)
        eventually(lambda: re.search(f"status=deferred .*{logged}", postfix.log()), what="the mail is deferred")
        eventually(site.has_alarm, READY_SECONDS, "the node raises the alarm")
        site.run_lines(*WITHOUT_GREYLISTING)
        eventually(lambda: not site.has_alarm(), READY_SECONDS, "the alarm ends")
        site.send(f"{MARK}Subject: {subject}\r\n\r\nText\r\n", ANN)
        site.release(subject, ANN)
        postfix.delivered(subject)


def test_suggested_fix_prevents_released_mail_from_bouncing(site: CheckedMailHost) -> None:
    options = (*WITHOUT_GREYLISTING, "--marked-by", "client")
    with site.running(FILTER + ALIAS + RULE, RETURN_PORT + MASTER_LINES) as postfix:
        assert site.findings(*options) == [
            ("error", "127.0.0.1:9780/inet/receive_override_options"),
            ("warning", "header_checks"),
        ]
        site.send(f"{MARK}Subject: bounced\r\n\r\nText\r\n", "info@lists.example")
        site.release("bounced", "info@lists.example")
        eventually(lambda: "status=bounced (User unknown in virtual alias" in postfix.log(), what="the mail bounces")
        site.run_lines(*options)
        site.send(f"{MARK}Subject: expanded\r\n\r\nText\r\n", "info@lists.example")
        site.release("expanded", "info@lists.example")
        assert site.delivered_to("expanded") == [ANN]


def test_spam_is_quarantined_after_applying_the_suggested_postfix_fix(site: CheckedMailHost) -> None:
    marking = "smtp_header_checks = regexp:{ {/^Subject: spam/ PREPEND X-Spam-Flag: YES} }\n"
    with site.running(FILTER + marking + ALIAS + RULE, RETURN_PORT + MASTER_LINES) as postfix:
        assert site.findings(*WITHOUT_GREYLISTING) == [
            ("error", "127.0.0.1:9780/inet/receive_override_options"),
            ("warning", "127.0.0.1:10025/inet/receive_override_options"),
            ("warning", "header_checks"),
        ]
        site.send("Subject: spam, missed\r\n\r\nText\r\n", "info@lists.example")
        assert site.delivered_to("spam, missed") == [ANN]
        postfix.change("header_checks =")  # That rule holds mail that arrives with a mark before it is scanned.
        site.run_lines(*WITHOUT_GREYLISTING)
        site.send("Subject: spam, held\r\n\r\nText\r\n", "info@lists.example")
        site.release("spam, held", ANN)
        assert site.delivered_to("spam, held") == [ANN]


def test_released_mail_is_copied_to_always_bcc_once_the_config_is_fixed(site: CheckedMailHost) -> None:
    main = f"""always_bcc = archive@lists.example
virtual_alias_domains = lists.example
virtual_alias_maps = inline:{{ archive@lists.example=vault@{DOMAIN}, {{ {ANN} = {ANN}, {BOB} }} }}
"""
    with site.running(main + RULE, MASTER_LINES):
        assert site.findings(*WITHOUT_GREYLISTING) == [("warning", "always_bcc")]
        site.send(f"{MARK}Subject: not archived\r\n\r\nText\r\n", ANN)
        site.release("not archived", ANN)
        assert site.delivered_to("not archived") == [ANN]
        site.run_lines(*WITHOUT_GREYLISTING)
        site.send(f"{MARK}Subject: archived\r\n\r\nText\r\n", ANN)
        site.release("archived", ANN)
        assert site.delivered_to("archived") == [ANN, f"vault@{DOMAIN}"]


def test_spam_forwarded_as_an_attachment_is_not_quarantined(site: CheckedMailHost) -> None:
    with site.running("mail_version = 3.6.4\n") as postfix:
        site.run_lines(*WITHOUT_GREYLISTING)
        assert (postfix.configuration / "quarantine.regexp").exists()
        attached = f"MIME-Version: 1.0\r\nContent-Type: message/rfc822\r\n\r\n{MARK}\r\nText\r\n"
        site.send(f"Subject: complaint\r\n{attached}", ANN)
        assert site.delivered_to("complaint") == [ANN]
        site.send(f"{MARK}Subject: by a file\r\n\r\nText\r\n", ANN)
        site.release("by a file", ANN)
        assert site.delivered_to("by a file") == [ANN]
