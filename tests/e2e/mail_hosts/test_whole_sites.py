"""At sites that are set up as public guides describe, a released mail arrives as it would have unmarked."""

import re
import smtplib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.daemons import amavis, dovecot
from tests.e2e.daemons.dovecot import Stored
from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.mail_hosts.dkim_key import DkimKey
from tests.e2e.mail_hosts.mail_site import BULK, ORDINARY, RSPAMD, STOCK_LMTP, MailSite, mail_site, without_traces
from tests.e2e.quarantine_lines import AMAVIS_LINES
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

ANN = f"ann@{DOMAIN}"
BOB = f"bob@{DOMAIN}"
CARL = f"carl@{DOMAIN}"
ARCHIVE = f"archive@{DOMAIN}"
INFO = "info@lists.example"
ALIASES = f"""\
virtual_alias_domains = lists.example
virtual_alias_maps = inline:{{ {INFO}={CARL}, {{ {ANN} = {ANN}, {BOB} }} }}
"""
"""Mail to `INFO` bounces unless it is expanded, and Bob gets Ann's mail as often as her address is expanded."""
MESSAGE = (
    "From: Billing <billing@far.example>\r\n"
    "To: Customers\r\n"
    "Date: Tue, 1 Dec 2026 10:00:00 +0000\r\n"
    "Message-ID: <1@far.example>\r\n"
    "Subject: Your invoice,\r\n  folded \r\n"
    "MIME-Version: 1.0\r\n"
    "Content-Type: text/plain; charset=utf-8\r\n"
    "Content-Transfer-Encoding: 8bit\r\n"
    "\r\n"
    "Grüße \r\n.\r\n..\r\nFrom here\r\nX-Spam: Yes\r\n\r\n"
).encode()
SIGNED_FIELDS = ("from", "to", "date", "message-id", "subject", "content-type", "content-transfer-encoding")

AMAVIS_MAIN = f"content_filter = amavis:[127.0.0.1]:{amavis.PORT}\nreceive_override_options = no_address_mappings\n"
AMAVIS_MASTER = f"""\
amavis unix - - n - 2 smtp -o smtp_send_xforward_command=yes
127.0.0.1:{amavis.RETURN_PORT} inet n - n - - smtpd
  -o content_filter= -o smtpd_milters= -o local_header_rewrite_clients=
  -o mynetworks=127.0.0.0/8 -o smtpd_recipient_restrictions=permit_mynetworks,reject
  -o receive_override_options=no_header_body_checks,no_unknown_recipient_checks
"""


@pytest.fixture(scope="module")
def site(system_log: SystemLog, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MailSite]:
    with mail_site(system_log, tmp_path_factory.mktemp("site")) as running:
        yield running


@pytest.fixture(scope="module")
def key(tmp_path_factory: pytest.TempPathFactory) -> DkimKey:
    return DkimKey(tmp_path_factory.mktemp("dkim") / "key.pem")


def check_release(
    site: MailSite, key: DkimKey, *options: str, prefix: str = "", users: tuple[str, ...] = (ANN, BOB, CARL)
) -> list[Stored]:
    """Send a signed mail to two aliases unmarked and marked, release it, compare the two, and return the released.

    `options` are parameters of MAIL, and `prefix` is put before the senders' addresses.
    """
    message = key.signed(MESSAGE, *SIGNED_FIELDS)
    unmarked = site.send(prefix + ORDINARY, [ANN, INFO], message, *options)
    assert [(each.user, each.folder) for each in unmarked] == [(user, "INBOX") for user in users], site.postfix.log()
    assert site.held() == []
    assert site.send(prefix + BULK, [ANN, INFO], message, *options) == []
    released = site.release_all()
    assert list(map(without_traces, released)) == list(map(without_traces, unmarked)), site.postfix.log()
    for each in released:
        assert b"\nX-Released-Spam" in each.content
        assert key.is_verified(each.content)
    assert site.held() == [], "the released mail is not held again"
    assert "status=bounced" not in site.postfix.log()
    return released


def test_sieve_moves_mail_with_a_spam_header_to_junk(site: MailSite) -> None:
    with site.hosts.inside(1), smtplib.LMTP("127.0.0.1", dovecot.PORT, "mx1.test") as lmtp:
        lmtp.sendmail(BULK, [ANN], b"X-Spam: Yes\r\n" + MESSAGE)
    assert [(each.user, each.folder) for each in site.mailboxes.take()] == [(ANN, "Junk")]


def test_released_mail_is_intact_with_rspamd_as_a_milter(site: MailSite, key: DkimKey) -> None:
    with site.running(RSPAMD + ALIASES):
        first, *_ = check_release(site, key)
    assert not key.is_verified(first.content.replace(b"Customers", b"Customers@mx1.test")), "a change would show"


def test_quarantine_preserves_a_dkim_signed_spam_header(site: MailSite, key: DkimKey) -> None:
    with site.running():
        site.send(BULK, [ANN], key.signed(b"X-Spam-Score: -0.1\r\n" + MESSAGE, "x-spam-score", *SIGNED_FIELDS))
        (released,) = site.release_all()
    assert released.folder == "INBOX"
    assert key.is_verified(released.content)


def test_released_mail_is_intact_with_amavis_as_a_content_filter(site: MailSite, key: DkimKey) -> None:
    with amavis.amavis(site.hosts, 1, AMAVIS_LINES), site.running(AMAVIS_MAIN + ALIASES, STOCK_LMTP + AMAVIS_MASTER):
        check_release(site, key)


def test_amavis_can_deliver_spam_directly_to_the_quarantine(site: MailSite) -> None:
    settings = """\
$spam_quarantine_method = 'lmtp:[127.0.0.1]:9779';
$spam_quarantine_to = '%a';
$final_spam_destiny = D_DISCARD;
"""
    with amavis.amavis(site.hosts, 1, settings), site.running(AMAVIS_MAIN, STOCK_LMTP + AMAVIS_MASTER):
        assert site.send(BULK, [ANN, BOB], MESSAGE) == []
        assert [(each.user, each.folder) for each in site.release_all()] == [(ANN, "INBOX"), (BOB, "INBOX")]


def test_released_mail_is_intact_with_an_lmtp_recipient_limit_of_one(site: MailSite, key: DkimKey) -> None:
    with site.running(RSPAMD + ALIASES + "lmtp_destination_recipient_limit = 1\n"):
        check_release(site, key)


def test_x_original_to_header_in_released_mail_contains_the_alias_target(site: MailSite) -> None:
    with site.running(
        RSPAMD + ALIASES + "lmtp_destination_recipient_limit = 1\n", "lmtp unix - - n - - lmtp flags=O\n"
    ):
        (unmarked,) = site.send(ORDINARY, [INFO], MESSAGE)
        site.send(BULK, [INFO], MESSAGE)
        (released,) = site.release_all()
    assert f"\nX-Original-To: {INFO}\n".encode() in unmarked.content
    assert f"\nX-Original-To: {CARL}\n".encode() in released.content


def test_released_mail_is_intact_with_mandatory_tls(site: MailSite, key: DkimKey, tmp_path: Path) -> None:
    pem = tmp_path / "key-and-certificate.pem"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mx1.test -keyout -"
    pem.write_bytes(subprocess.run(request.split(), check=True, capture_output=True).stdout)
    main = f"smtpd_tls_chain_files = {pem}\nsmtpd_tls_security_level = encrypt\nlmtp_tls_security_level = encrypt\n"
    with site.running(RSPAMD + ALIASES + main, "lmtp unix - - n - - lmtp -o lmtp_tls_security_level=none\n"):
        check_release(site, key)


@pytest.mark.parametrize("enabled", ["no", "yes"])
def test_mail_from_a_non_ascii_sender_is_released_intact(site: MailSite, key: DkimKey, enabled: str) -> None:
    with site.running(f"{RSPAMD}{ALIASES}smtputf8_enable = {enabled}\n"):
        check_release(site, key, prefix="jörg.")


def test_mail_sent_with_smtputf8_is_released_intact(site: MailSite, key: DkimKey) -> None:
    with site.running(RSPAMD + ALIASES):
        check_release(site, key, "SMTPUTF8", "BODY=8BITMIME")


@pytest.fixture
def postsrsd(site: MailSite, tmp_path: Path) -> Iterator[None]:
    (tmp_path / "secret").write_text("a secret for this test alone\n")
    child = site.hosts.start(1, "postsrsd", ["postsrsd", "-4", f"-s{tmp_path}/secret", "-dsrs.test"], tmp_path / "log")
    eventually(lambda: site.hosts.listens(1, 10002, at="127.0.0.1"), what="postsrsd listens")
    yield
    child.stop()


def is_rewritten_once(stored: Stored) -> bool:
    return bool(re.match(rb"Return-Path: <SRS0=[^=]+=\w+=far\.example=bulk@srs\.test>\n", stored.content))


@pytest.mark.usefixtures("postsrsd")
def test_srs_rewrites_the_sender_of_released_mail_once(site: MailSite, key: DkimKey) -> None:
    main = """\
sender_canonical_maps = tcp:127.0.0.1:10001
sender_canonical_classes = envelope_sender
recipient_canonical_maps = tcp:127.0.0.1:10002
recipient_canonical_classes = envelope_recipient, header_recipient
"""
    with site.running(RSPAMD + ALIASES + main):
        assert all(map(is_rewritten_once, check_release(site, key)))


@pytest.mark.usefixtures("postsrsd")
def test_srs_rewrites_the_sender_only_for_forwarded_mail(site: MailSite, key: DkimKey) -> None:
    abroad = "carl@abroad.example"
    main = "default_transport = forward:[127.0.0.1]:10027\n" + ALIASES.replace(CARL, abroad)
    master = f"""\
forward unix - - n - - smtp -o smtp_helo_name=forward.test
127.0.0.1:10027 inet n - n - - smtpd -o smtpd_milters= -o cleanup_service_name=srs-cleanup
  -o content_filter=lmtp:inet:127.0.0.1:{dovecot.PORT} -o mynetworks=127.0.0.1 -o local_header_rewrite_clients=
  -o smtpd_relay_restrictions=permit_mynetworks,reject -o smtpd_recipient_restrictions=
srs-cleanup unix n - n - 0 cleanup
  -o sender_canonical_maps=tcp:127.0.0.1:10001 -o sender_canonical_classes=envelope_sender
"""
    with site.running(RSPAMD + main, STOCK_LMTP + master):
        released = check_release(site, key, users=(ANN, BOB, abroad))
    assert [is_rewritten_once(each) for each in released] == [False, False, True]


def test_always_bcc_archive_gets_a_copy_of_released_mail(site: MailSite, key: DkimKey) -> None:
    message = key.signed(MESSAGE, *SIGNED_FIELDS)
    with site.running(f"{RSPAMD}{ALIASES}always_bcc = {ARCHIVE}\n"):
        unmarked = {each.user: without_traces(each) for each in site.send(ORDINARY, [ANN], message)}
        assert list(unmarked) == [ANN, ARCHIVE, BOB]
        assert site.send(BULK, [ANN], message) == []
        (message_id,) = site.held()
        numbers = {each.address.decode(): each.number for each in site.quarantine.show(message_id).recipients}
        assert sorted(numbers) == [ANN, ARCHIVE, BOB]
        released = site.arrived(site.quarantine.release(message_id, numbers[ANN]).detail)
    assert list(map(without_traces, released)) == [unmarked[ANN], unmarked[ARCHIVE]]
    assert all(key.is_verified(each.content) for each in released)


def test_address_added_by_recipient_bcc_maps_receives_released_mail(site: MailSite, key: DkimKey) -> None:
    with site.running(f"{RSPAMD}{ALIASES}recipient_bcc_maps = inline:{{ {ANN}={ARCHIVE} }}\n"):
        check_release(site, key, users=(ANN, ARCHIVE, BOB, CARL))


def test_mail_with_control_characters_is_not_altered_by_the_quarantine(site: MailSite) -> None:
    message = MESSAGE + b"a stray\rreturn\r.\rand a NUL: \0\r\n"
    with site.running():
        unmarked = site.send(ORDINARY, [ANN], message)
        site.send(BULK, [ANN], message)
        assert list(map(without_traces, site.release_all())) == list(map(without_traces, unmarked))


def test_quarantined_mail_can_be_released_again_after_a_bounce(site: MailSite) -> None:
    with site.running():
        site.send(BULK, [ANN], MESSAGE)
        (message_id,) = site.held()
        site.postfix.change("virtual_transport = error:5.2.2 the mailbox is full")
        assert site.arrived(site.node.output_of("quarantine", "release", message_id, "1")) == []
        assert "status=bounced (the mailbox is full)" in site.postfix.log()
        site.postfix.change(f"virtual_transport = lmtp:inet:127.0.0.1:{dovecot.PORT}")
        (stored,) = site.arrived(site.node.output_of("quarantine", "release", message_id, "1", "--again"))
    assert (stored.user, stored.folder) == (ANN, "INBOX")
