"""The digest of held mail and its page, on a test cluster with a real SMTP server."""

import asyncio
import html
import os
import re
import subprocess
import threading
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from types import SimpleNamespace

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
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

ANN, BOB, CAT = (f"{name}@example.org" for name in ("ann", "bob", "cat"))
INFECTED = b"X-Virus-Status: Infected (Test)\r\n"
BANNED = b"X-Amavis-Alert: BANNED, message contains .exe\r\n"
PADDING = (b"X-Padding: " + b"x" * 900 + b"\r\n") * 100
"""More header fields than a search reads."""


@pytest.fixture(autouse=True)
def noon(monkeypatch):
    """Choose a time zone in which it is noon, so that no period ends during a test."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", f"NOON{time.gmtime().tm_hour - 12:+d}")
        time.tzset()
        yield
    time.tzset()


@pytest.fixture(autouse=True)
def main_cf(tmp_path, monkeypatch):
    """Give the digest a main.cf of the test's own, in case this machine has Postfix."""
    file = tmp_path / "postfix/main.cf"
    file.parent.mkdir()
    configure_postfix(file, "mydestination =\n")
    monkeypatch.setenv("MAIL_CONFIG", str(file.parent))
    return file


@pytest.fixture
def site(tmp_path):
    with digest_site(tmp_path) as site:
        yield site


@pytest.fixture
def three_hosts(tmp_path):
    with digest_site(tmp_path, 3) as site:
        for node in range(3):  # The hosts learn that they are alike.
            site.send(node)
        site.cluster.advance(DAY)
        yield site


def browser(site, worker=None):
    """Return a client that calls the web application in this process, which is cheaper than starting `serve`."""
    application = httpx.ASGITransport(digest.create_app(worker or site.cluster.worker(0), site.settings, site.links))

    async def call(request):
        response = await application.handle_async_request(request)
        return httpx.Response(response.status_code, headers=response.headers, content=await response.aread())

    transport = httpx.MockTransport(lambda each: asyncio.run(call(each)))
    return httpx.Client(transport=transport, base_url=site.settings.url, follow_redirects=True)


def notices(page):
    """Return the role and the text of each notice on a page."""
    found = re.findall(r'(?s)<p role="(\w+)"[^>]*>(.*?)</p>', page.text)
    return [(role, " ".join(re.sub("<.*?>", "", text).split())) for role, text in found]


def said(outcome, count="1 message"):
    return ("status" if outcome == "released" else "alert", f"{count}: {digest.OUTCOMES[outcome]}")


def cautions(page):
    """Return what a page says about earlier releases."""
    found = re.findall(r'(?s)<span class="caution">(.*?)</span>', page.text)
    return [" ".join(re.sub("<.*?>", "", each).split()) for each in found]


def confirmations(page):
    """Return the form that confirms each further release which a page offers."""
    return {"message": re.findall(r'name="message" value="(\w+:\d+)"', page.text)}


def configure_postfix(main_cf, main, master=""):
    """Write the files with an old date, because Postfix's programs pause after a change."""
    for file, text in ((main_cf, main), (main_cf.with_name("master.cf"), master)):
        file.write_text(text)
        os.utime(file, (1e9, 1e9))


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
    assert re.match(rb"mail from:<postmaster@example.org>.* ret=hdrs", site.digests.taken[0].commands[1].lower())
    link = link_in(site.sent()[0])
    with site.page() as client:
        assert notices(client.post(link, data={"message": message})) == [said("released")]
    assert recipients_at(site.releases) == [ANN]
    assert ANN in site.cluster[0].quarantine.show(message).recipients[0].author
    assert link.split("/")[-2] not in (tmp_path / "page.log").read_text()


def test_hosts_that_are_alike_send_each_mailbox_one_digest(three_hosts):
    site = three_hosts
    site.hold("one", ANN, BOB, "Ann+shop@Example.org")
    site.hold("two", "ann+news@example.org", CAT, node=1)
    with ThreadPoolExecutor(3) as pool:
        assert all(pool.map(site.send, [0, 1, 2] * 2))
    assert sorted(subjects(site)) == [(ANN, ["two", "one"]), (BOB, ["one"]), (CAT, ["two"])]


def test_digest_goes_through_a_host_that_has_held_mail_for_the_address(three_hosts, caplog):
    site = three_hosts
    site.hold("one", ANN, node=1)
    site.send(0)
    assert site.sent() == []
    assert f"1 are left to {site.cluster[1].name}: {ANN}" in caplog.text
    site.send(1)
    site.send(0)
    assert subjects(site) == [(ANN, ["one"])]


def test_first_day_has_one_digest_for_the_mail_of_all_hosts(tmp_path):
    with digest_site(tmp_path, 3) as site:
        messages = [site.hold(f"at{node}", ANN, node=node) for node in range(3)]
        for node in (0, 1, 2) * 2:
            assert site.send(node)
        assert subjects(site) == [(ANN, ["at2", "at1", "at0"])]
        assert boxes(browser(site).get(link_in(site.sent()[0])).text) == messages[::-1]


def test_host_that_never_runs_the_program_delays_a_digest_only_once(tmp_path):
    with digest_site(tmp_path, 2) as site:
        messages = [site.hold("own", ANN, BOB), site.hold("other", ANN, node=1)]
        site.send()
        assert subjects(site) == [(BOB, ["own"])]
        site.cluster.advance(digest.OUTLINE_WAIT_SECONDS)
        site.send()
        assert subjects(site)[1:] == [(ANN, ["own"])]
        assert boxes(browser(site).get(link_in(site.sent()[1])).text) == messages[::-1]


@pytest.mark.root
def test_backup_mx_sends_a_digest_once_the_primary_has_checked_its_aliases(three_hosts, main_cf, caplog):
    def send(node):
        primary = "mydestination = example.org\nalias_maps = inline:{ announce=|/usr/bin/list-manager }\n"
        configure_postfix(main_cf, "mydestination =\nrelay_domains = example.org\n" if node == 1 else primary)
        assert site.send(node)

    site = three_hosts
    messages = [site.hold("primary", ANN), site.hold("backup", ANN, "announce@example.org", node=1)]
    send(1)
    assert (site.sent(), "2 wait for a check of the aliases" in caplog.text) == ([], True)
    for node in (0, 2, 1):
        send(node)
    assert subjects(site) == [(ANN, ["primary"]), (ANN, ["backup"])]
    assert [boxes(browser(site).get(link_in(mail)).text) for mail in site.sent()] == [messages[::-1]] * 2


@pytest.mark.root
def test_only_addresses_that_lead_to_one_person_get_a_digest(site, main_cf, caplog):
    people = {"root": "ann", "postmaster": "root", "self": "self", "escaped": "\\ann", "full": "Bob+x@example.org"}
    people |= {"twice": "ann,Ann,", "named": "<ann@example.org> (Ann Berg)"}
    others = {
        "pipe": "|/usr/bin/list-manager",
        "quoted": '"|/usr/bin/list-manager post"',
        "file": "/var/mail/archive",
        "included": ":include:/etc/members",
        "team": "ann, bob",
        "spaced": "ann bob",
        "indirect": "team",
        "abroad": "ann@example.net",
        "loop": "pool",
        "pool": "loop",
    }
    aliases = ", ".join(f"{{ {name} = {target} }}" for name, target in (people | others).items())
    configure_postfix(
        main_cf,
        f"mydestination = example.org\nmyorigin = example.org\nalias_maps = inline:{{ {aliases} }}\n"
        "virtual_alias_maps = inline:{ info@example.org=root, { sales@example.org = ann, bob }, news=pipe }\n"
        "transport_maps = inline:{ talk@example.org=lmtp:lists, talk-request@example.org=lmtp:lists }\n",
    )
    wanted, unwanted = ["ann", "info", *people], ["sales", "news", "talk", *others]
    site.hold("one", *(f"{name}@example.org" for name in (*wanted, *unwanted, "pipe+x")))
    assert site.send()
    assert recipients_at(site.digests) == sorted(f"{name}@example.org" for name in wanted)
    assert f"{len(unwanted) - 1} are lists, or aliases that do not lead to one mailbox" in caplog.text
    assert "or lead to one: abroad@example.org" in caplog.text


@pytest.mark.root
@pytest.mark.parametrize(
    ("options", "expands"),
    [("receive_override_options=no_address_mappings", False), ("cleanup_service_name=own", False), ("x=y", True)],
)
def test_unreadable_aliases_stop_a_digest_only_if_it_would_pass_them(site, main_cf, caplog, options, expands):
    master = f"127.0.0.1:{site.digests.port} inet n - n - - smtpd -o {options}\n"
    master += "own unix n - n - 0 cleanup -o virtual_alias_maps=\n"
    configure_postfix(main_cf, f"mydestination =\nvirtual_alias_maps = hash:{main_cf.parent}/absent\n", master)
    site.hold("one", ANN)
    assert site.send()
    assert (recipients_at(site.digests), "cannot read" in caplog.text) == ([] if expands else [ANN], expands)


@pytest.mark.root
def test_next_run_sends_the_digests_once_a_table_is_readable(site, main_cf):
    table = main_cf.with_name("transport")
    configure_postfix(main_cf, f"{BARE}{LOCAL}transport_maps = texthash:{table}\n", SERVICES)
    site.hold("one", ANN)
    site.send()
    assert recipients_at(site.digests) == []
    table.touch()
    digest.unreadable.clear()  # Each run is a new process.
    site.send()
    assert recipients_at(site.digests) == [ANN]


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
    host = site.cluster[0].name
    for listed, until, expected in ((0, arrival, 0), (arrival + 1, arrival + DAY * 1000, 0), (0, arrival + 1, 1)):
        site.cluster[0].config.set(digest.sent_key(ANN), {host: listed})
        site.cluster[0].config.set(digest.ROUND_PREFIX + host, {"until": until})
        site.send()
        assert len(site.sent()) == expected
    site.cluster[0].config.set(digest.sent_key(ANN), {host: arrival})
    site.cluster.advance(DAY)
    site.send()
    assert subjects(site) == [(ANN, ["edge"])] * 2


def test_key_of_a_mailbox_is_deleted_when_it_has_no_held_mail(site):
    site.hold("stays", BOB)
    message = site.hold("goes", ANN)
    site.send()
    site.cluster[0].quarantine.discard(message)
    site.cluster.advance(DAY)
    site.send()
    assert site.cluster[0].config.keys(digest.SENT_PREFIX) == [digest.sent_key(BOB)]


def test_round_continues_at_another_host_after_its_node_dies(three_hosts):
    site = three_hosts
    site.hold("one", ANN, BOB, CAT, node=1)
    eventually(lambda: site.cluster[2].quarantine.search().messages[0].malware is False, what="the mail is copied")
    site.send(2)
    before_message(site, 2, lambda: site.cluster.kill(1))
    with Worker(site.cluster.worker(1).path, patience=0.1) as worker, pytest.raises(RaftclusterError):
        digest.Sender(worker, site.settings, site.links).run()
    assert recipients_at(site.digests) == [ANN, BOB]
    site.hold("later", CAT)
    site.cluster.advance(digest.LEASE_SECONDS + 1)
    eventually(lambda: site.send(2) and len(site.sent()) == 4, what="another host stands in")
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


@pytest.mark.parametrize("step", ["RCPT", "DATA", "."])
@pytest.mark.parametrize("answer", ["550 refused", "451 later", ""])
def test_failed_digest_stops_no_other_and_is_tried_again(site, step, answer, caplog):
    def answer_for_ann():
        site.digests.answers = {step: answer} if ANN.encode() in site.digests.sessions[-1].commands[-1] else {}

    site.hold("one", ANN, BOB)
    site.digests.before["RCPT"] = answer_for_ann
    is_permanent = answer.startswith("5")
    assert site.send() == is_permanent
    assert recipients_at(site.digests)[-1] == BOB
    assert f"no digest for {ANN}" in caplog.text
    site.digests.before.clear()
    site.digests.sessions.clear()
    if is_permanent:
        site.send()
        assert site.digests.sessions == []
        site.cluster.advance(DAY)
    assert site.send()
    assert recipients_at(site.digests) == [ANN]


def test_mailbox_that_was_left_out_gets_its_digest_once_its_domain_is_listed(site):
    site.hold("one", "carl@shop.example")
    site.send()
    site.configure(domains=["shop.example"])
    site.cluster.advance(DAY)
    site.send()
    assert subjects(site) == [("carl@shop.example", ["one"])]


@pytest.mark.root
def test_domains_are_taken_from_postfix(site, main_cf):
    folder = main_cf.parent
    (folder / "list").write_text("# not.example\nfile.example\n")
    (folder / "exceptions").write_text("denied.example\n")
    (folder / "table").write_text("table.example OK\nbücher.example OK\nexcepted.example OK\ndenied.example OK\n")
    configure_postfix(
        main_cf,
        "compatibility_level = 3.6\nmyhostname = MX1.example.org\nalias_maps =\n"
        f"mydestination = $myhostname, localhost {folder}/list\n"
        f"virtual_mailbox_domains = !excepted.example, !{folder}/exceptions, proxy:texthash:{folder}/table,\n"
        f"  inline:{{ inline.example=x, {{ braces.example = y }} }}, hash:{folder}/absent\n",
    )
    own = ["mx1.example.org", "localhost", "xn--bcher-kva.example"]
    own += [f"{name}.example" for name in ("file", "table", "inline", "braces")]
    others = ["not.example", "excepted.example", "denied.example", "example.net"]
    site.configure(domains=None)
    site.hold("one", *(f"ann@{each}" for each in [*own, *others]))
    site.send()
    assert recipients_at(site.digests) == sorted(f"ann@{each}" for each in own)


LOCAL = "mydestination = example.org\n"
VIRTUAL = "virtual_mailbox_domains = example.org\n"
RELAY = "relay_domains = example.org\n"
ROUTES = [
    # Each has the lines of main.cf, the setting `domains`, and what the log says, or "" if the digest is sent.
    (LOCAL, [], ""),
    (VIRTUAL, [], ""),
    (VIRTUAL + "virtual_transport = lmtp:unix:private/dovecot-lmtp", [], ""),
    (VIRTUAL + "virtual_transport = command", [], ""),
    (VIRTUAL + "virtual_transport = command\ntransport_maps = inline:{ example.org=command }", [], ""),
    (VIRTUAL + "transport_maps = inline:{ example.org=store:[127.0.0.1]:24 }", [], ""),
    (LOCAL + "transport_maps = inline:{ example.org=:, *=smtp:[127.0.0.1] }", [], ""),
    (LOCAL + "transport_maps = regexp:{ {!/@example.org/ smtp:[127.0.0.1]} }", [], ""),
    (LOCAL + "relay_domains = hash:ABSENT", [], ""),
    ("virtual_mailbox_domains = hash:ABSENT", ["example.org"], ""),
    (RELAY, ["example.org"], ""),
    (RELAY, [], "to another server"),
    (VIRTUAL + "virtual_transport = relay:[127.0.0.1]", [], "to another server"),
    (LOCAL + "transport_maps = inline:{ example.org=smtp:[127.0.0.1] }", [], "to another server"),
    (LOCAL + "transport_maps = inline:{ .org=relay: }", [], "to another server"),
    (LOCAL + "transport_maps = inline:{ ann@example.org=command: }", [], "or a command"),
    (LOCAL + "alias_maps = inline:{ ann=all@far.example }\nrelay_domains = far.example", [], "at far.example to"),
    (VIRTUAL + "transport_maps = inline:{ example.org=local: }\nalias_maps = inline:{ ann=|list }", [], "are lists"),
    (LOCAL + "mailbox_transport_maps = inline:{ ann-request@example.org=lmtp:lists }", [], "are lists"),
    (LOCAL + "transport_maps = hash:ABSENT", ["example.org"], "cannot read hash:ABSENT"),
    (LOCAL + "transport_maps = regexp:ABSENT", ["example.org"], "cannot read regexp:ABSENT"),
    (LOCAL + "alias_maps = hash:ABSENT", ["example.org"], "cannot read hash:ABSENT"),
    ("mydestination = hash:ABSENT", ["example.org"], "cannot read hash:ABSENT"),
    ("mydestination = ABSENT", ["example.org"], "cannot read ABSENT"),
    ("virtual_mailbox_domains = !hash:ABSENT, example.org", [], "cannot read hash:ABSENT"),
]
BARE = "compatibility_level = 3.6\nmydestination =\nalias_maps =\n"
SERVICES = (
    "relay unix - - y - - smtp\nstore unix - - y - - lmtp\ncommand unix - n n - - pipe user=nobody argv=/bin/true\n"
)


@pytest.mark.root
def test_address_that_cannot_be_checked_is_left_out_and_named(site, main_cf, caplog):
    absent = str(main_cf.with_name("absent"))
    site.hold("one", ANN)
    for lines, domains, reason in ROUTES:
        configure_postfix(main_cf, BARE + lines.replace("ABSENT", absent) + "\n", SERVICES)
        site.configure(domains=domains)
        site.digests.sessions.clear()
        caplog.clear()
        for key in site.cluster[0].config.keys("digest/"):
            site.cluster[0].config.delete(key)
        assert site.send()
        assert recipients_at(site.digests) == ([] if reason else [ANN]), lines
        assert not reason or re.search(f"{re.escape(reason.replace('ABSENT', absent))}.*: {ANN}", caplog.text), lines


@pytest.mark.root
@pytest.mark.parametrize(
    ("lines", "served"),
    [
        (RELAY, ["example.org", "sales.example.org"]),
        (RELAY + "parent_domain_matches_subdomains =", ["example.org"]),
        ("relay_domains = !sales.example.org, example.org", ["example.org"]),
        (LOCAL + "relay_domains = sales.example.org", ["example.org"]),
    ],
)
def test_relay_domain_is_served_with_the_subdomains_that_postfix_relays(site, main_cf, lines, served):
    configure_postfix(main_cf, f"{BARE}{lines}\ntransport_maps = inline:{{ lists.example.org=command: }}\n", SERVICES)
    site.hold("one", *(f"ann@{each}example.org" for each in ("", "sales.", "lists.", "not")))
    assert site.send()
    assert recipients_at(site.digests) == [f"ann@{each}" for each in served]


@pytest.mark.root
def test_backup_mx_that_cannot_read_its_relay_domains_waits_for_the_primary(three_hosts, main_cf, caplog):
    site = three_hosts
    site.hold("backup", ANN, node=1)
    configure_postfix(main_cf, f"{BARE}relay_domains = hash:{main_cf.parent}/absent\n")
    assert site.send(1)
    assert (site.sent(), "1 wait for a check of the aliases" in caplog.text) == ([], True)


@pytest.mark.parametrize("spellings", [("bücher", "xn--bcher-kva"), ("xn--fa-hia", "faß")])
def test_both_spellings_of_a_domain_are_one_mailbox(site, spellings):
    listed, other = (f"{each}.example" for each in spellings)
    site.configure(domains=[listed], sender=f'"Büro, Post" <postmaster@{listed}>')
    messages = [site.hold("one", f"eva@{listed}"), site.hold("two", f"eva@{other}", "eva@fass.example")]
    site.send()
    assert subjects(site) == [(f"eva@{other}", ["two", "one"])]
    (mail,) = site.sent()
    assert mail["From"].addresses[0].display_name == "Büro, Post"
    assert boxes(browser(site).get(link_in(mail)).text) == messages[::-1]


def test_every_character_of_a_plain_address_gets_a_digest(site):
    names = [f"a{each}b" for each in "#$&'*/=?^_`{|}~-"] + ["हिन्दी", "น้ำ"]
    addresses = sorted(f"{name}@example.org" for name in names)
    message = site.hold("one", *addresses)
    site.send()
    assert recipients_at(site.digests) == [mail["To"] for mail in site.sent()] == addresses
    client = browser(site)
    assert all(boxes(client.get(link_in(mail)).text) == [message] for mail in site.sent())


@pytest.mark.parametrize(("extension", "expected"), [("SMTPUTF8", ["jörg@example.org"]), ("SIZE", [])])
def test_international_mailbox_gets_a_digest_if_the_server_can_take_it(site, extension, expected):
    site.digests.extensions = (extension,)
    site.hold("one", "jörg@example.org", "zoe@example.org")
    site.send()
    assert recipients_at(site.digests) == [*expected, "zoe@example.org"]


def test_foreign_skipped_and_routed_addresses_are_counted_and_named(site, caplog):
    site.configure(skip=["List@example.org", "@Lists.example.org"], domains=["example.org", "lists.example.org"])
    names = ["list", "list+x", "eve%example.net", "ann+eve%example.net", "example.net!eve", '"eve@example.net"']
    names += ["ann.", "ann.+x", "a..b", "x" * 65, "j\udcf6rg", "=?utf-8?q?eve?="]
    site.hold("one", *(f"{name}@example.org" for name in names), "eve@example.net", "all@lists.example.org", BOB)
    caplog.set_level("INFO")
    assert site.send()
    assert recipients_at(site.digests) == [BOB]
    assert "sent 1 of 14 digests" in caplog.text
    assert all(each in caplog.text for each in ("eve@example.net", "all@lists", "list@", "eve%example.net@"))


def test_extension_names_another_mailbox_without_plus_addressing(site):
    site.configure(plus_addressing=False)
    site.hold("one", "ann+bob@example.org")
    site.send()
    assert recipients_at(site.digests) == ["ann+bob@example.org"]
    assert boxes(browser(site).get(site.links.link_for(ANN)).text) == []


def test_long_list_is_cut_in_the_mail_and_continues_on_the_next_page(site, monkeypatch):
    monkeypatch.setattr(digest, "LISTED_IN_MAIL", 2)
    monkeypatch.setattr(digest, "LISTED_ON_PAGE", 2)
    messages = [site.hold(subject, ANN) for subject in ("one", "two", "three")]
    site.send()
    assert subjects(site) == [(ANN, ["three", "two"])]
    assert "And 1 more." in site.sent()[0].get_content()
    client, link = browser(site), site.links.link_for(ANN)
    page = client.get(link).text
    assert boxes(page) == [messages[2], messages[1]]
    older = link + re.search(r'href="(.*)">Older', page)[1]
    page = client.get(older).text
    assert (boxes(page), "Older" in page) == ([messages[0]], False)
    released = client.post(older, data={"message": messages[0]})
    assert (notices(released), boxes(released.text)) == ([said("released")], [])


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
    page = client.post(link, data={"message": [*foreign, "nonsense", shared]})
    assert notices(page) == [said("released"), said("gone", "4 messages")]
    assert recipients_at(site.releases) == [ANN]
    assert shared in boxes(client.get(site.links.link_for(BOB)).text)


def test_malware_is_neither_listed_nor_released(site):
    message = site.hold("virus", ANN, header=INFECTED)
    site.send()
    assert site.sent() == []
    assert boxes(browser(site).post(site.links.link_for(ANN), data={"message": message}).text) == []
    assert site.releases.sessions == []


def test_malware_that_the_search_misses_is_not_released(site):
    message = site.hold("virus", ANN, header=PADDING + INFECTED)
    assert site.cluster[0].quarantine.describe(message).malware is None
    assert "contains malware" in browser(site).post(site.links.link_for(ANN), data={"message": message}).text
    assert site.releases.sessions == []


def test_banned_attachment_is_listed_but_not_released(site):
    message = site.hold("program", ANN, header=BANNED)
    page = browser(site).post(site.links.link_for(ANN), data={"message": message})
    assert (notices(page), boxes(page.text)) == ([said("dangerous")], [])
    assert "Has a forbidden attachment" in page.text
    assert site.releases.sessions == []


def test_banned_attachment_that_the_search_misses_is_not_released(site):
    message = site.hold("program", ANN, header=PADDING + BANNED)
    assert notices(browser(site).post(site.links.link_for(ANN), data={"message": message})) == [said("dangerous")]
    assert site.releases.sessions == []


def test_release_redirects_and_the_link_then_marks_the_mail(site):
    client, link = browser(site), site.links.link_for(ANN)
    page = client.post(link, data={"message": site.hold("one", ANN)})
    assert ([each.status_code for each in page.history], page.request.method) == ([303], "GET")
    reopened = client.get(link)
    assert (notices(reopened), boxes(reopened.text), "<b>Released</b>" in reopened.text) == ([], [], True)


def test_page_says_why_nothing_was_released(site):
    client, link, message = browser(site), site.links.link_for(ANN), site.hold("one", ANN)
    assert notices(client.post(link)) == [("alert", "Nothing was released, because no message was ticked.")]
    site.cluster[0].quarantine.discard(message)
    assert notices(client.post(link, data={"message": message})) == [said("gone")]


@pytest.mark.parametrize(
    ("answer", "outcome"), [("250 taken", "released"), ("451 later", "later"), ("550 no", "refused"), ("", "unknown")]
)
def test_double_tap_sends_once_and_gives_the_outcome_of_the_first(site, monkeypatch, answer, outcome):
    form, link = {"message": site.hold("one", ANN, "ann+shop@example.org")}, site.links.link_for(ANN)
    is_waiting = threading.Event()

    monkeypatch.setattr(digest, "time", SimpleNamespace(**vars(time) | {"sleep": lambda _: is_waiting.set()}))
    monkeypatch.setattr(digest, "JOIN_SECONDS", PATIENCE_SECONDS if answer else 1)
    site.releases.answers["."] = answer
    site.releases.before["."] = lambda: is_waiting.wait(PATIENCE_SECONDS if answer else 0)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(browser(site).post, link, data=form)
        eventually(lambda: site.releases.taken)
        pages = [browser(site).post(link, data=form), first.result(), browser(site).post(link, data=form)]
    assert [notices(page) for page in pages] == [[said(outcome)]] * 3
    assert recipients_at(site.releases) == [ANN]
    for page in pages:
        assert [each in page.text for each in ("<input", "Tick those", "<button")] == [outcome == "later"] * 3


def test_released_mail_is_in_no_digest(site):
    browser(site).post(site.links.link_for(ANN), data={"message": site.hold("one", ANN, "ann+shop@example.org")})
    site.send()
    assert site.sent() == []


@pytest.mark.parametrize("answer", ["451 later", ""])
def test_selection_is_released_with_one_form_after_an_outage(site, answer):
    form, link = {"message": [site.hold("one", ANN), site.hold("two", ANN)]}, site.links.link_for(ANN)
    site.releases.answers["RCPT"] = answer
    for _ in range(2):
        page = browser(site).post(link, data=form)
        assert (notices(page), "Send it again" in page.text) == ([said("later", "2 messages")], False)
        form = confirmations(page)
    site.releases.answers.clear()
    assert notices(browser(site).post(link, data=form)) == [said("released", "2 messages")]
    assert recipients_at(site.releases) == [ANN, ANN]


def test_uncertain_release_is_shown_and_each_repetition_needs_a_confirmation(site, monkeypatch):
    def let_the_claim_expire():
        site.cluster.advance(121)
        until = max(each.until for each in site.cluster[0].quarantine.show(message).recipients)
        monkeypatch.setattr(digest, "time", SimpleNamespace(**vars(time) | {"time": lambda: until / 1000 + 1}))

    client, link = browser(site), site.links.link_for(ANN)
    message = site.hold("one", ANN, "ann+shop@example.org")
    site.releases.answers["."] = ""
    with pytest.raises(RaftclusterError):
        site.cluster[0].quarantine.release(message, 2, author="Kim")
    page = client.get(link)
    assert ("in two minutes" in page.text, "Send it again" in page.text) == (True, False)
    let_the_claim_expire()
    page = client.post(link, data={"message": message})
    assert (notices(page), boxes(page.text), "Send it again" in page.text) == ([said("unknown")], [], True)
    assert re.fullmatch(r"A release was started.* \(Kim, [\d-]+ \d\d:\d\d\)", *cautions(page))
    assert len(site.releases.taken) == 1
    assert notices(client.post(link, data=confirmations(page))) == [said("unknown")]
    let_the_claim_expire()
    assert notices(client.post(link, data=confirmations(page))) == [said("unknown")]
    assert len(site.releases.taken) == 2


def test_failed_release_of_somebody_else_needs_a_confirmation(site):
    client, link, message = browser(site), site.links.link_for(ANN), site.hold("one", ANN)
    site.releases.answers["RCPT"] = "451 later"
    with pytest.raises(RaftclusterError):
        site.cluster[0].quarantine.release(message, 1, author="Kim")
    site.releases.answers.clear()
    page = client.post(link, data={"message": message})
    assert (notices(page), "Send it again" in page.text, site.releases.taken) == ([said("attempted")], True, [])
    assert notices(client.post(link, data=confirmations(page))) == [said("released")]
    assert recipients_at(site.releases) == [ANN]


def test_page_answers_while_the_mail_server_hangs(site, monkeypatch):
    form, link = {"message": [site.hold("one", ANN), site.hold("two", ANN)]}, site.links.link_for(ANN)
    has_answered, call_until = threading.Event(), digest.call_until

    def time_out_at_the_final_dot(end, function):
        if getattr(function, "func", function).__name__ != "release":
            return call_until(end, function)
        try:
            return call_until(0, function)
        finally:
            eventually(lambda: site.releases.taken)
            patch.setattr(digest, "time", SimpleNamespace(time=time.time, monotonic=lambda: next(clock)))

    # The clock passes the request's deadline once, and is right again for the next request.
    clock = chain([float("inf")], iter(time.monotonic, None))
    site.releases.before["."] = lambda: has_answered.wait(PATIENCE_SECONDS)
    with monkeypatch.context() as patch:
        patch.setattr(digest, "call_until", time_out_at_the_final_dot)
        page = browser(site).post(link, data=form)
    has_answered.set()
    assert notices(page) == [said("unknown"), said("later")]
    assert "has no result yet" in cautions(page)[0]
    eventually(lambda: "<b>Released</b>" in browser(site).get(link).text)
    assert notices(browser(site).get(page.url)) == [said("released"), said("later")]
    assert len(site.releases.sessions) == 1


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


@pytest.mark.parametrize(("retention", "status"), [("30d", 200), ("28d", 403)])
def test_link_works_as_long_as_mail_is_held(site, monkeypatch, retention, status):
    site.cluster[0].quarantine.configure({"retention": retention})
    with monkeypatch.context() as patch:
        patch.setattr("itsdangerous.TimestampSigner.get_timestamp", lambda _: int(time.time()) - 29 * DAY)
        link = site.links.link_for(ANN)
    page = browser(site).get(link)
    assert (page.status_code, "ask postmaster@example.org" in page.text) == (status, status == 403)


def test_secret_is_the_same_with_a_byte_order_mark(tmp_path):
    settings = msgspec.toml.decode(write_settings(tmp_path).read_bytes(), type=digest.Settings)
    link = digest.Links(settings).link_for(ANN)
    (tmp_path / "secret").write_text("\ufeff" + (tmp_path / "secret").read_text(), "utf-8", newline="\r\n")
    assert digest.Links(settings).read(link).address == ANN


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


@pytest.mark.parametrize("header", ["Your Bank", "Your Bank <service@bank.example>", "Your Bank <>"])
def test_missing_envelope_sender_is_shown(site, header):
    site.hold("one", ANN, header=f"From: {header}\r\n".encode(), sender=b"")
    site.send()
    (mail,) = site.sent()
    for text in (mail.get_content().replace("[.]", "."), html.unescape(browser(site).get(link_in(mail)).text)):
        assert f"{header}, sent by no address (a bounce, or forged)" in text
        assert "can be forged" in text


@pytest.mark.parametrize("length", [0, 90, 900, 5000])
@pytest.mark.parametrize(
    "form", ['"Boss <boss@example.org> {}" <eve@evil.example>', "eve@evil.example ({} <boss@example.org>)"]
)
def test_long_display_name_does_not_hide_the_sender(site, form, length):
    header = "From: " + form.format("padding\r\n " * (length // 8)) + "\r\n"
    site.hold("one", ANN, header=header.encode(), sender=b"bounce@list.example")
    site.send()
    (mail,) = site.sent()
    for text in (mail.get_content().replace("[.]", "."), browser(site).get(link_in(mail)).text):
        assert ("eve@evil.example" in text, "sent by bounce@list.example" in text) == (True, True)


def test_page_says_when_its_node_is_down(site):
    with Worker(site.cluster.worker(0).path, patience=0.1) as worker:
        site.cluster.stop(0)
        page = browser(site, worker).get(site.links.link_for(ANN))
        posted = browser(site, worker).post(site.links.link_for(ANN), data={"message": "0" * 32})
    assert (page.status_code, "Try again" in page.text) == (503, True)
    assert (posted.status_code, "Nothing was released" in posted.text) == (503, True)


@pytest.mark.parametrize(
    ("mistake", "named"),
    [
        ({"url": None}, "missing required field `url`"),
        ({"url": "held.example.org"}, "$.url"),
        ({"sender": "postmaster@example.org\n"}, "Ann <ann@example.org>"),
        ({"sender": "a@example.org, b@example.org"}, "Ann <ann@example.org>"),
        ({"sender": "postmaster"}, "not a plain address"),
        ({"sender": "jörg@example.org"}, "only ASCII"),
        ({"domains": "example.org"}, "$.domains"),
        ({"domains": ["@example.org"]}, "'@example.org' is not a domain"),
        ({"skip": ["list"]}, "'list' is not a plain address"),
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
