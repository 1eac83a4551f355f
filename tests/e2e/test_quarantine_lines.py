"""The manual's lines for the quarantine, in a real Postfix that has the other settings of common sites."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.e2e.quarantine_host import ANN, MARK, SENDER, STOCK_LMTP, STOCK_MAIN, STOCK_SERVICES, MailHost
from tests.e2e.quarantine_lines import MARKED_BY_SENDER, MASTER_LINES_WITH_CONTENT_FILTER
from tests.support.helpers import eventually

BOB = f"bob@{DOMAIN}"


@pytest.fixture(scope="module")
def host(system_log: SystemLog, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MailHost]:
    with Hosts(2) as hosts, ExitStack() as stack:
        node = RaftNode(hosts, 1, tmp_path_factory.mktemp("lines"))
        node.init()
        node.launch("--quarantine", "127.0.0.1:9779")
        stack.callback(node.stop)
        node.wait_for_leader()
        yield MailHost(hosts, system_log, node)


def delivered_to(postfix: Postfix, subject: str) -> list[str]:
    """Wait until the queue is empty, and return the recipients that have the message in their mailbox."""
    postfix.delivered(subject)
    eventually(lambda: not postfix.queued(), what="the queue is empty")
    return sorted(re.findall(r"^Delivered-To: (.*)$", "".join(postfix.found(subject)), re.MULTILINE))


def test_mail_released_to_an_alias_is_delivered_despite_a_content_filter(host: MailHost) -> None:
    main = f"""\
content_filter = smtp:[127.0.0.1]:10026
receive_override_options = no_address_mappings
virtual_alias_domains = lists.example
virtual_alias_maps = inline:{{ info@lists.example={ANN} }}
"""
    after_the_filter = """\
127.0.0.1:10026 inet n - n - - smtpd -o content_filter= -o myhostname=filtered.test
  -o receive_override_options=no_unknown_recipient_checks,no_header_body_checks
"""
    with host.postfix(main, STOCK_LMTP + after_the_filter, MASTER_LINES_WITH_CONTENT_FILTER) as postfix:
        host.send("Subject: filtered\r\n\r\nText\r\n", "info@lists.example")
        assert delivered_to(postfix, "filtered") == [ANN]
        host.send(f"{MARK}Subject: to an alias\r\n\r\nText\r\n", "info@lists.example")
        assert host.release("to an alias") == ["info@lists.example"]
        assert delivered_to(postfix, "to an alias") == [ANN]


def test_releasing_mail_does_not_expand_aliases_twice(host: MailHost) -> None:
    with host.postfix(f"virtual_alias_maps = inline:{{ {{ {ANN} = {ANN}, {BOB} }} }}\n") as postfix:
        host.send(f"{MARK}Subject: forwarded\r\n\r\nText\r\n", ANN)
        assert host.release("forwarded") == [ANN, BOB]
        assert delivered_to(postfix, "forwarded") == [ANN, BOB]


def test_mail_reaches_all_recipients_when_the_lmtp_recipient_limit_is_one(host: MailHost, tmp_path: Path) -> None:
    main = "virtual_transport = lmtp:inet:127.0.0.1:24\nlmtp_destination_recipient_limit = 1\n"
    mailbox = tmp_path / "mailbox"
    mailbox.touch()

    def delivered(subject: str) -> list[str]:
        messages = mailbox.read_text().split("X-Rcpt-Args: <")
        return sorted(each.partition(">")[0] for each in messages if f"\nSubject: {subject}\n" in each)

    sink = ["smtp-sink", "-L", "-u", "root", "-D", str(mailbox), "127.0.0.1:24", "10"]
    with ExitStack() as stack:
        stack.callback(host.hosts.start(1, "mailbox server", sink, tmp_path / "sink.log").kill)
        eventually(lambda: host.hosts.listens(1, 24, at="127.0.0.1"), what="the mailbox server listens")
        stack.enter_context(host.postfix(main, "lmtp unix - - n - - lmtp flags=O\n"))
        host.send("Subject: ordinary\r\n\r\nText\r\n", ANN, BOB)
        eventually(lambda: delivered("ordinary") == [ANN, BOB], what="both have the ordinary mail")
        host.send(f"{MARK}Subject: for two\r\n\r\nText\r\n", ANN, BOB)
        assert host.release("for two") == [ANN, BOB]
        eventually(lambda: delivered("for two") == [ANN, BOB], what="both have the released mail")


def test_mail_with_51_recipients_is_held_as_one_message(host: MailHost) -> None:
    recipients = [f"user{number:02}@{DOMAIN}" for number in range(51)]
    with host.postfix():
        host.send(f"{MARK}Subject: for many\r\n\r\nText\r\n", *recipients)
        assert host.release("for many") == recipients


def check_that_it_is_released_as_written(host: MailHost, subject: str, rest: str) -> None:
    message = f"{MARK}Subject: {subject}\r\n{rest}"
    with host.postfix() as postfix:
        host.send(message, ANN)
        host.release(subject)
        assert delivered_to(postfix, subject) == [ANN]
        in_the_mailbox = postfix.delivered(subject)
        expected = message.replace("X-Spam:", "X-Released-Spam:").replace("\r\n", "\n") + "\n"
        assert in_the_mailbox[in_the_mailbox.index("X-Released-Spam:") :] == expected


def test_releasing_mail_does_not_rewrite_addresses_or_add_missing_headers(host: MailHost) -> None:
    rest = "From: IT Support <helpdesk>\r\nTo: Customers\r\n\r\nText\r\n"
    check_that_it_is_released_as_written(host, "incomplete headers", rest)


def test_releasing_mail_does_not_wrap_long_lines(host: MailHost) -> None:
    header = f"Message-ID: <1@example.org>\r\nDate: 1 Dec 2026 10:00 +0000\r\nFrom: {SENDER}\r\n"
    check_that_it_is_released_as_written(host, "long line", f"{header}\r\nhttps://example.org/{'x' * 5_000}\r\n")


def test_mail_is_quarantined_and_released_when_tls_is_mandatory(host: MailHost, tmp_path: Path) -> None:
    pem = tmp_path / "key-and-certificate.pem"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mx1.test -keyout -"
    pem.write_bytes(subprocess.run(request.split(), check=True, capture_output=True).stdout)
    main = f"smtpd_tls_chain_files = {pem}\nsmtpd_tls_security_level = encrypt\nlmtp_tls_security_level = encrypt\n"
    with host.postfix(main) as postfix:
        with host.client() as smtp:
            assert smtp.mail(SENDER)[0] == 530
            smtp.starttls()
            smtp.sendmail(SENDER, [ANN], f"{MARK}Subject: encrypted\r\n\r\nText\r\n")
        host.release("encrypted")
        assert delivered_to(postfix, "encrypted") == [ANN]


def test_mail_at_the_postfix_size_limit_can_be_released(host: MailHost) -> None:
    line = "x" * 76 + "\r\n"

    def is_accepted(lines: int) -> bool:
        with host.client() as smtp:
            smtp.mail(SENDER)
            smtp.rcpt(ANN)
            return smtp.data(f"{MARK}Subject: largest\r\n\r\n{line * lines}")[0] == 250

    with host.postfix("message_size_limit = 100000\n") as postfix:
        too_many = 100_000 // len(line) + 1
        assert not is_accepted(too_many)
        most = next(filter(is_accepted, range(too_many, 0, -1)))
        host.release("largest")
        eventually(lambda: postfix.mailbox().count(line.strip()) == most, what="all its lines are in the mailbox")


@pytest.mark.nightly(part="mail-hosts")
def test_incomplete_quarantine_setup_raises_an_alarm(system_log: SystemLog, tmp_path: Path) -> None:
    def run(script: str) -> None:
        done = hosts.run(1, *postfix.inside(), *node.wrapper, "sh", "-ec", script)
        assert done.returncode == 0, done.stderr

    def wait_for_alarm(words: str) -> str:
        return eventually(lambda: words in (text := alarm()) and text, READY_SECONDS, f"an alarm says {words!r}")

    def alarm() -> str:
        return str(node.status()["alarms"].get("postfix", ""))

    def send_marked(subject: str) -> None:
        MailHost(hosts, system_log, node).send(f"{MARK}Subject: {subject}\r\n\r\nText\r\n", ANN)

    with Hosts(2) as hosts, ExitStack() as stack:
        master = STOCK_SERVICES + "pickup unix n - n 1 1 pickup\n"
        postfix = Postfix(hosts, 1, system_log, "permit", main=STOCK_MAIN, master=master)
        stack.callback(postfix.close)
        postfix.start()
        node = RaftNode(hosts, 1, tmp_path)
        node.init()
        node.wrapper = ("env", f"MAIL_CONFIG={postfix.configuration}")
        stack.callback(node.stop)
        node.serve("--quarantine", "127.0.0.1:9779")
        run(node.output_of("postfix", "lines", "--policy", "none"))

        # A new value of header_checks drops the generated rule.
        other_checks = "header_checks = regexp:{ {/^User-Agent:/ IGNORE} }"
        postfix.change(other_checks)
        send_marked("not held")
        postfix.delivered("not held")
        assert "postfix lines" in wait_for_alarm("nothing uses it")

        # The site's own rule is as good as the generated one.
        postfix.change(MARKED_BY_SENDER.splitlines()[0])
        send_marked("own rule")
        eventually(lambda: "held as" in postfix.log(), what="the mail is held")
        eventually(lambda: not alarm(), READY_SECONDS, "the alarm has ended")

        # The advice restores the generated rule, but now the node runs without its quarantine.
        run(f"postconf -e '{other_checks}'")
        run(node.output_of("postfix", "lines", "--policy", "none"))
        postfix.reload()
        node.stop()
        node.serve()
        send_marked("stranded")
        deferred = postfix.configuration.parent / "spool/deferred"
        eventually(lambda: any(each.is_file() for each in deferred.rglob("*")), what="the mail is deferred")
        advice = wait_for_alarm("runs no quarantine")
        (parameter,) = re.findall(r"empty (\w+) in main.cf", advice)
        run("\n".join([f"postconf -e {parameter}=", *re.findall(r"`(post.*?)`", advice)]))
        postfix.delivered("stranded")
