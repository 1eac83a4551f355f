"""The digest of held mail and its page, on a test cluster with a real SMTP server."""

from __future__ import annotations

import asyncio
import html
import re
import smtplib
import subprocess
import threading
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor

import httpx
import msgspec
import pytest

from examples.digest import digest
from raftcluster import RaftclusterError, Worker
from tests.support.digest_site import (
    DAY,
    FOLDER,
    boxes,
    command,
    digest_site,
    link_in,
    recipients_at,
    write_settings,
)
from tests.support.helpers import PATIENCE_SECONDS, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

ANN, BOB, CAT = (f"{name}@example.org" for name in ("ann", "bob", "cat"))
INFECTED = b"X-Virus-Status: Infected (Test)\r\n"


@pytest.fixture(autouse=True)
def noon(monkeypatch):
    """Choose a time zone in which it is noon, so that no period ends during a test."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", f"NOON{time.gmtime().tm_hour - 12:+d}")
        time.tzset()
        yield
    time.tzset()


@pytest.fixture
def site(tmp_path):
    with digest_site(tmp_path) as site:
        yield site


@pytest.fixture
def three_hosts(tmp_path):
    with digest_site(tmp_path, 3) as site:
        yield site


def browser(site, worker=None):
    """Return a client that calls the web application in this process, which is cheaper than starting `serve`."""
    application = httpx.ASGITransport(digest.create_app(worker or site.cluster.worker(0), site.settings, site.links))

    async def call(request):
        response = await application.handle_async_request(request)
        return httpx.Response(response.status_code, headers=response.headers, content=await response.aread())

    return httpx.Client(transport=httpx.MockTransport(lambda each: asyncio.run(call(each))), base_url=site.settings.url)


def subjects(site):
    """Return each digest's mailbox, and the subjects that it lists."""
    return [(mail["To"], re.findall(r"(?m)^  Subject: (.*?)\r?$", mail.get_content())) for mail in site.sent()]


def before_message(site, number, action):
    """Call `action` while the server is about to accept the digest with this number."""
    site.digests.before["."] = lambda: len(site.digests.taken) == number and action()


def run(settings, verb="send"):
    return subprocess.run(command(settings, verb), capture_output=True, text=True, timeout=PATIENCE_SECONDS)


def test_commands_send_a_digest_whose_link_releases_the_mail(site, tmp_path):
    message = site.hold("one", ANN, BOB)
    done = run(site.file)
    assert (done.returncode, done.stderr) == (0, "INFO sent 2 of 2 digests\n")
    assert b"mail from:<>" in site.digests.taken[0].commands[1].lower()
    link = link_in(site.sent()[0])
    with site.page() as client:
        assert "Released:" in client.post(link, data={"message": message}).text
    assert recipients_at(site.releases) == [ANN]
    assert ANN in site.cluster[0].quarantine.show(message).recipients[0].author
    assert link.split("/")[-2] not in (tmp_path / "page.log").read_text()


def test_concurrent_senders_send_each_mailbox_one_digest(three_hosts):
    site = three_hosts
    site.hold("one", ANN, BOB, "Ann+shop@Example.org")
    site.hold("two", "ann+news@example.org", CAT)
    others = []
    with ThreadPoolExecutor(2) as pool:
        before_message(site, 1, lambda: others.extend(pool.map(site.send, (1, 2))))
        site.send(0)
        assert len(others) == 2
        list(pool.map(site.send, (1, 2)))
    assert subjects(site) == [(ANN, ["two", "one"]), (BOB, ["one"]), (CAT, ["two"])]
    assert recipients_at(site.digests) == [ANN, BOB, CAT]


def test_later_mail_is_listed_once_in_the_next_period(site):
    site.hold("before", ANN, BOB)
    before_message(site, 1, lambda: site.hold("during", ANN, BOB))
    site.send()
    site.hold("after", ANN)
    site.send()
    assert subjects(site) == [(ANN, ["before"]), (BOB, ["before"])]
    for _ in range(2):
        site.cluster.advance(DAY)
        site.send()
    assert subjects(site)[2:] == [(ANN, ["after", "during"]), (BOB, ["during"])]


def test_mail_at_the_boundary_of_two_rounds_is_in_exactly_one(site):
    arrival = site.cluster[0].quarantine.show(site.hold("edge", ANN)).captured
    for since, until in ((0, arrival), (arrival, arrival + 1), (arrival + 1, arrival + 2)):
        progress = digest.Progress(since=since, until=until, is_finished=False)
        site.cluster[0].config.set(digest.PROGRESS_KEY, msgspec.to_builtins(progress))
        site.send()
        assert subjects(site) == ([(ANN, ["edge"])] if since else [])


def test_round_continues_at_another_host_after_its_node_dies(three_hosts):
    site = three_hosts
    site.hold("one", ANN, BOB, CAT)
    before_message(site, 2, lambda: site.cluster.kill(1))
    with Worker(site.cluster.worker(1).path, patience=0.1) as worker, pytest.raises(RaftclusterError):
        digest.send_digests(worker, site.settings, site.links)
    assert recipients_at(site.digests) == [ANN, BOB]
    site.hold("later", CAT)
    site.cluster.advance(digest.LEASE_SECONDS + 1)
    site.send(2)
    assert subjects(site) == [(mailbox, ["one"]) for mailbox in (ANN, BOB, BOB, CAT)]
    first, second, duplicate, last = (mail["Message-ID"] for mail in site.sent())
    assert second == duplicate
    assert len({first, second, last}) == 3


def test_sender_that_outlives_its_lease_does_not_undo_the_progress(site):
    def take_over():
        site.cluster.advance(digest.LEASE_SECONDS + 1)
        site.send()

    site.hold("one", ANN, BOB)
    before_message(site, 1, take_over)
    with pytest.raises(RaftclusterError):
        site.send()
    site.send()
    assert recipients_at(site.digests) == [ANN, ANN, BOB]


@pytest.mark.parametrize("step", ["RCPT", "DATA"])
def test_refused_mailbox_does_not_block_the_others(site, step, caplog):
    site.hold("one", ANN, BOB)
    site.digests.answers[step] = "550 refused"
    site.digests.before["QUIT"] = site.digests.answers.clear
    site.send()
    assert recipients_at(site.digests) == [BOB]
    assert f"no digest for {ANN}" in caplog.text


@pytest.mark.parametrize("step", ["RCPT", "DATA"])
def test_deferred_digest_is_sent_by_the_next_run(site, step):
    site.hold("one", ANN, BOB)
    site.digests.answers[step] = "451 later"
    with pytest.raises(smtplib.SMTPException):
        site.send()
    site.digests.answers.clear()
    site.send()
    assert recipients_at(site.digests) == [ANN, BOB]


@pytest.mark.parametrize(("extension", "expected"), [("SMTPUTF8", ["jörg@example.org"]), ("SIZE", [])])
def test_international_mailbox_gets_a_digest_if_the_server_can_take_it(site, extension, expected):
    site.digests.extensions = (extension,)
    site.hold("one", "jörg@example.org", "zoe@example.org")
    site.send()
    assert recipients_at(site.digests) == [*expected, "zoe@example.org"]


def test_foreign_skipped_and_routed_addresses_get_no_digest(site):
    site.configure(skip=["List@example.org"])
    names = ["list", "list+x", "eve%example.net", "ann+eve%example.net", "example.net!eve", '"eve@example.net"']
    names += ["ann.", "ann.+x", "a..b", "x" * 65, "j\udcf6rg"]
    site.hold("one", *(f"{name}@example.org" for name in names), "eve@example.net", BOB)
    site.send()
    assert recipients_at(site.digests) == [BOB]


def test_extension_names_another_mailbox_without_plus_addressing(site):
    site.configure(plus_addressing=False)
    site.hold("one", "ann+bob@example.org")
    site.send()
    assert recipients_at(site.digests) == ["ann+bob@example.org"]
    assert boxes(browser(site).get(site.links.link_for(ANN)).text) == []


def test_long_lists_are_cut_and_say_so(site, monkeypatch):
    monkeypatch.setattr(digest, "LISTED_IN_MAIL", 2)
    monkeypatch.setattr(digest, "LISTED_ON_PAGE", 2)
    messages = [site.hold(subject, ANN) for subject in ("one", "two", "three")]
    site.send()
    assert subjects(site) == [(ANN, ["three", "two"])]
    assert "And 1 more." in site.sent()[0].get_content()
    page = browser(site).get(site.links.link_for(ANN)).text
    assert boxes(page) == [messages[2], messages[1]]
    assert "Older messages are not shown" in page


def test_link_scanner_releases_nothing(site):
    message = site.hold("one", ANN)
    client, link = browser(site), site.links.link_for(ANN)
    for page in (client.get(link), client.get(link, params={"message": message}), client.post(link)):
        assert boxes(page.text) == [message]
        assert "checked" not in page.text
    assert site.releases.sessions == []


def test_other_users_copies_are_neither_listed_nor_released(site):
    shared = site.hold("shared", BOB, ANN)
    foreign = [site.hold("plain", BOB), site.hold("alias", f"{BOB}\tORCPT=rfc822;{ANN}")]
    foreign.append(site.hold("similar", "joann@example.org"))
    assert foreign[1] in [each.id for each in site.cluster[0].quarantine.search(recipient=ANN, exact=True).messages]
    site.send()
    assert subjects(site)[0] == (ANN, ["shared"])
    client, link = browser(site), link_in(site.sent()[0])
    assert boxes(client.get(link).text) == [shared]
    assert client.post(link, data={"message": [*foreign, "nonsense", shared]}).text.count('role="status"') == 1
    assert recipients_at(site.releases) == [ANN]
    assert shared in boxes(client.get(site.links.link_for(BOB)).text)


def test_malware_is_neither_listed_nor_released(site):
    message = site.hold("virus", ANN, header=INFECTED)
    site.send()
    assert site.sent() == []
    assert boxes(browser(site).post(site.links.link_for(ANN), data={"message": message}).text) == []
    assert site.releases.sessions == []


def test_malware_that_the_search_misses_is_not_released(site):
    # A search reads only the beginning of a header.
    message = site.hold("virus", ANN, header=(b"X-Padding: " + b"x" * 900 + b"\r\n") * 300 + INFECTED)
    assert site.cluster[0].quarantine.describe(message).malware is None
    assert "contains malware" in browser(site).post(site.links.link_for(ANN), data={"message": message}).text
    assert site.releases.sessions == []


def test_double_click_delivers_once(site):
    form = {"message": site.hold("one", ANN, "ann+shop@example.org")}
    link, pages = site.links.link_for(ANN), []
    has_clicked_again = threading.Event()

    def click_again():
        if not has_clicked_again.is_set():
            has_clicked_again.set()
            pages.append(browser(site).post(link, data=form).text)

    # The second click comes during the delivery, and the third after it.
    site.releases.before["."] = click_again
    assert "Released:" in browser(site).post(link, data=form).text
    pages.append(browser(site).post(link, data=form).text)
    assert ["Already on its way" in page for page in pages] == [True, True]
    assert boxes(pages[1]) == []
    assert recipients_at(site.releases) == [ANN]
    site.send()
    assert site.sent() == []


def test_failed_release_can_be_repeated(site):
    form, link = {"message": site.hold("one", ANN)}, site.links.link_for(ANN)
    site.releases.answers["RCPT"] = "451 later"
    assert "try again later" in browser(site).post(link, data=form).text
    site.releases.answers.clear()
    assert "Released:" in browser(site).post(link, data=form).text
    assert recipients_at(site.releases) == [ANN]


def test_link_outlasts_the_next_digest_until_it_expires(site):
    site.configure(url="https://example.org/held/")
    messages = []
    for subject in ("one", "two"):
        messages.insert(0, site.hold(subject, ANN))
        site.send()
        site.cluster.advance(DAY)
    old, _ = map(link_in, site.sent())
    assert boxes(browser(site).get(old).text) == messages
    site.configure(link_days=1e-12)
    assert browser(site).post(old, data={"message": messages}).status_code == 403
    assert site.releases.sessions == []


def test_altered_links_are_refused(site, tmp_path):
    form = {"message": site.hold("one", ANN, BOB)}
    client = browser(site)
    ann, bob = (site.links.link_for(mailbox).split("/")[-2].split(".") for mailbox in (ANN, BOB))
    (tmp_path / "secret").write_text("6" * 64)
    tokens = [".".join(parts) for parts in ([bob[0], *ann[1:]], [ann[0], "AAAA", ann[2]], ann[:2], ["ö"], [])]
    for link in (*(f"/{token}/" for token in tokens if token), "/", digest.Links(site.settings).link_for(ANN)):
        page = client.post(link, data=form)
        assert (page.status_code, "not valid" in page.text) == (403, True), link
    assert site.releases.sessions == []


@pytest.mark.parametrize(
    ("text", "on_page", "in_mail"),
    [
        ('"><script>alert(1)</script>{{ 6 * 7 }}', None, None),
        ("a\r\nBcc: eve\r\n\r\n\u2028b", "a Bcc: eve b", "a Bcc: eve b"),
        ("https://evil.test www.evil.test", None, "https[:]//evil[.]test www[.]evil[.]test"),
        ("evil。test \\\\evil", None, "evil[。]test [\\][\\]evil"),
        ("a\u202eb\u2066c\x1bd", "a b c d", "a b c d"),
        ("x" * 500, "x" * 99 + "…", "x" * 99 + "…"),
    ],
    ids=["markup", "line breaks", "urls", "other links", "invisible", "long"],
)
def test_hostile_subject_stays_text(site, text, on_page, in_mail):
    message = site.hold(text, ANN)
    site.send()
    assert subjects(site) == [(ANN, [in_mail or text])]
    client, link = browser(site), link_in(site.sent()[0])
    for page in (client.get(link), client.post(link, data={"message": message})):
        assert html.unescape(re.search(r"<bdi>([^<>]*)</bdi>", page.text)[1]) == (on_page or text)
        assert "default-src 'none'" in page.headers["Content-Security-Policy"]


@pytest.mark.parametrize(
    "origin",
    [
        {"header": b"From: <b>\xff\xfe\xe2\x80\xae http://evil.test =?utf-8?q?=0ABcc:_eve?=\r\n"},
        {"header": b"From: =?utf-7?q?+2AA-?= <b> =?unknown?q?=FF?=\r\n"},
        {"sender": b'"<b>\xff http://evil.test"@example.net'},
        {"sender": b""},
    ],
    ids=["header", "surrogate", "envelope", "bounce"],
)
def test_hostile_sender_stays_text(site, origin):
    message = site.hold("one", ANN, **origin)
    site.send()
    (mail,) = site.sent()
    assert site.digests.taken[0].data.isascii()
    *_, sender, subject = mail.get_content().splitlines()
    assert (sender[:7], sender.isprintable(), subject) == ("  From:", True, "  Subject: one")
    page = browser(site).get(link_in(mail)).text
    assert boxes(page) == [message]
    assert not re.search("<b>|\u202e", page)


def test_page_says_when_its_node_is_down(site):
    with Worker(site.cluster.worker(0).path, patience=0.1) as worker:
        site.cluster.stop(0)
        page = browser(site, worker).get(site.links.link_for(ANN))
    assert (page.status_code, "Try again" in page.text) == (503, True)


@pytest.mark.parametrize(
    ("mistake", "named"),
    [
        ({"url": None}, "missing required field `url`"),
        ({"url": "held.example.org"}, "$.url"),
        ({"sender": "postmaster@example.org\n"}, "$.sender"),
        ({"domains": []}, "$.domains"),
        ({"domains": "example.org"}, "$.domains"),
        ({"domains": ["@example.org"]}, "$.domains[0]"),
        ({"skip": ["list"]}, "$.skip[0]"),
        ({"period_hours": 0}, "$.period_hours"),
        ({"smtp_port": 70000}, "$.smtp_port"),
        ({"periode": 1}, "unknown field `periode`"),
        ({"two words": 1}, "line 5"),
        ({"secret_file": "/dev/null"}, "openssl rand"),
        ({"secret_file": "/nonexistent"}, "/nonexistent"),
    ],
)
def test_mistake_in_the_settings_is_named(tmp_path, monkeypatch, mistake, named):
    file = write_settings(tmp_path, **mistake, socket=str(tmp_path / "socket"))
    monkeypatch.setattr("sys.argv", ["digest.py", str(file), "send"])
    with pytest.raises(SystemExit, match=f"cannot use {file}: .*{re.escape(named)}"):
        digest.main()


@pytest.mark.parametrize("setting", ["socket", "smtp_port"])
def test_sender_names_what_it_cannot_reach(site, tmp_path, setting):
    site.hold("one", ANN)
    value = {"socket": str(tmp_path / "absent.sock"), "smtp_port": free_ports(1)[0]}[setting]
    site.configure(**{setting: value})
    done = run(site.file)
    assert (done.returncode, str(value) in done.stderr, "Traceback" in done.stderr) == (1, True, False), done.stderr


def test_sample_settings_show_the_defaults():
    text = (FOLDER / "digest.toml").read_text()
    uncommented = tomllib.loads(re.sub(r"(?m)^# (?=\w+ = )", "", text))
    assert set(uncommented) == set(digest.Settings.__struct_fields__)
    assert msgspec.convert(uncommented, digest.Settings) == msgspec.convert(tomllib.loads(text), digest.Settings)
