"""The help desk in Chromium.

`PICTURE=docs/screenshots/help-desk.png ./run test --part browser -k picture` renews the manual's picture.
"""

import io
import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from raftcluster.mail.maillog.cluster_logs import FOLDER
from raftcluster.mail.maillog.entry import REJECTED, MailLogEntry
from raftcluster.mail.maillog.files import Appender
from raftcluster.mail.maillog.settings import MailLogSettings
from tests.long.monitoring import chromium
from tests.long.monitoring.chromium import MARKUP, assert_accessible, expect
from tests.support.helpers import eventually, free_ports
from tests.support.name_server import NameServer
from tests.support.policy_client import PolicyClient
from tests.support.served import Served, ServedCluster
from tests.support.smtp_server import SmtpServer
from tests.support.web_client import WebClient, WebServed, hold

pytestmark = pytest.mark.nightly(part="browser")

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page, Route

browser = chromium.browser
page = chromium.page


class MailHost(WebServed):
    lmtp = release = 0
    name_server = "none"

    def command(self) -> list[str]:
        self.lmtp = self.lmtp or free_ports(1)[0]
        quarantine = ["--quarantine", f"127.0.0.1:{self.lmtp}", "--release", f"127.0.0.1:{self.release}"]
        return [*super().command(), *quarantine, "--nameserver", self.name_server]


@pytest.fixture(scope="module")
def smtp() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        MailHost.release = server.port
        yield server


@pytest.fixture(scope="module")
def names() -> Iterator[NameServer]:
    with NameServer() as server:
        MailHost.name_server = server.address
        for domain in ("dentist.example", "railway.example", "savings.example"):
            server.spf(domain, "ip4:198.51.100.0/24 -all")
        server.spf("florist.example", "nonsense")
        yield server


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, smtp: SmtpServer, names: NameServer) -> Iterator[ServedCluster]:
    with ServedCluster(tmp_path_factory.mktemp("desk"), 3, MailHost) as cluster:
        log_old_deferral(cluster.nodes[0], sender="office@notary.example", recipient="ann@example.org")
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled_but_for_load)
        yield cluster


def log_old_deferral(node: Served, sender: str, recipient: str) -> None:
    """Begin the node's mail log with a deferral of three days ago."""
    entry = MailLogEntry(time.time() - 3 * 86_400, REJECTED, "192.0.2.25", sender=sender, recipient=recipient)
    assert node.stop() == 0
    with closing(Appender(node.directory / FOLDER, MailLogSettings(), is_date_certain=lambda: True)) as log:
        log.append([entry._replace(client_name="mail.notary.example")])
    node.start()


def ask(node: Served, **mail: str) -> str:
    with PolicyClient(node.policy) as postfix:
        mail["instance"] = ""  # Within one SMTP transaction, a recipient always gets the same answer.
        mail.setdefault("client_name", f"mail.{mail['sender'].rpartition('@')[2]}")
        return postfix.ask(**mail).split()[0].upper()


def pass_after_wait(node: Served, other: Served, **mail: str) -> None:
    """Have a mail deferred, and retry it at the `other` node under a short delay until it passes."""
    greylist = node.client.greylist
    delay = greylist.settings().delay
    assert ask(node, **mail).startswith("DEFER")
    greylist.configure({"delay": 1}, deadline=60)
    triplet = mail["client_address"], mail["sender"], mail["recipient"]
    eventually(lambda: greylist.explain(*triplet)["action"] == "pass")
    eventually(lambda: not ask(other, **mail).startswith("DEFER"))
    greylist.configure({"delay": delay}, deadline=60)


def sign_in(page: Page, web: WebClient, name: str) -> None:
    page.goto(f"{web.url}#token={web.control.web_token(desk=name)['token']}")
    expect(page.get_by_label("Sender or recipient")).to_be_focused()


def search(page: Page, web: WebClient, address: str, held: int, waiting: int) -> tuple[Locator, Locator]:
    """Search as soon as the page's node has heard of all the mail."""
    for kind, count in (("held", held), ("waiting", waiting)):
        eventually(lambda kind=kind, count=count: len(web.desk(kind, address=address)["mails"]) >= min(count, 100))
    # A record is visible a moment before the log entry that has the client's name.
    eventually(lambda: all(row["history"][-1]["host"] for row in web.desk("waiting", address=address)["mails"]))
    page.get_by_label("Sender or recipient").fill(address)
    page.keyboard.press("Enter")
    lists = page.locator("#held-mails li"), page.locator("#waiting-mails li")
    expect(page.locator("#desk")).not_to_contain_text("Searching")
    assert [each.count() for each in lists] == [held, waiting]
    return lists


def test_html_in_quarantined_mail_is_escaped(
    page: Page, web: WebClient, cluster: ServedCluster, smtp: SmtpServer
) -> None:
    _, second, third = cluster.nodes
    mail = {"sender": f"{MARKUP}@example.net", "recipient": "kim@example.org"}
    assert ask(second, **mail).startswith("DEFER")
    hold(third.lmtp, f'"{MARKUP}"@example.net', ["kim@example.org"], f"</h3><script>alert(1)</script>{MARKUP}")
    sign_in(page, web, "<u>Ann</u>")
    held, waiting = search(page, web, "kim@", 1, 1)
    expect(held.get_by_role("heading")).to_contain_text("</h3><script>alert(1)</script>")
    expect(waiting).to_contain_text(MARKUP[:20])
    held.get_by_text("Headers").press("Enter")
    expect(held.locator("pre")).to_contain_text(f'From: "{MARKUP}"')
    assert_accessible(page)

    held.get_by_role("button", name="Release").press("Enter")
    expect(held).to_contain_text("Released by <u>Ann</u>")
    expect(held.get_by_role("status")).to_be_focused()
    assert b"RCPT TO:<kim@example.org>" in smtp.taken[-1].commands
    waiting.get_by_role("button", name="Let through").press("Enter")
    expect(waiting).to_contain_text("Sender is let through")
    eventually(lambda: ask(third, **mail) == "DUNNO")
    assert page.locator("main img, main script, u").count() == 0
    assert "the body" not in page.content()
    assert_accessible(page)

    page.goto(f"{web.url}#token={web.token}")
    expect(page.locator("#members li")).to_have_count(3)
    expect(page.locator("#desk")).to_be_hidden()
    assert page.locator(".mail").count() == 0
    expect(page.locator("#quarantine-count")).to_contain_text("1 mail in quarantine")
    expect(page.locator("#members li")).to_contain_text(["1 % full"] * 3)
    assert_accessible(page)


def test_help_desk_picture_for_the_docs_fits_the_size_limit(
    page: Page, web: WebClient, cluster: ServedCluster, tmp_path: Path
) -> None:
    first, second, third = cluster.nodes
    ann = ["ann@example.org"]
    supplier = "Supplier Ltd <billing@supplier.example>"
    score = "X-Spam-Status: Yes, score=6.4"
    hold(second.lmtp, "b-7f3a91@mailer.example", ann, "Invoice for November", shown=supplier, mark=score)
    hold(third.lmtp, "scan@copier.example", ann, "Your scanned document", mark="X-Virus: Doc.Dropper.Agent")
    hold(
        third.lmtp,
        "prize@lottery.example",
        ann,
        "You have WON 1,000,000 dollars",
        mark="X-Spam-Status: Yes, score=14.2",
    )
    hold(third.lmtp, "office@school.example", ["ann+school@example.org"], "Parents’ evening on Thursday")
    for node in (first, second):
        ask(node, sender="tickets@railway.example", recipient="ann@example.org", client_address="198.51.100.7")
    pass_after_wait(
        first, third, sender="booking@hotel.example", recipient="ann@example.org", client_address="203.0.113.9"
    )
    ask(first, sender="billing@bank.example", recipient=ann[0], client_address="198.18.44.3", client_name="unknown")
    page.set_viewport_size({"width": 1100, "height": 600})
    sign_in(page, web, "helpdesk")
    held, waiting = search(page, web, "ann@example.org", 4, 4)
    expect(waiting).to_contain_text(
        [f"Passed at {third.name}", "mail.railway.example 198.51.100.7", "No retry is known", "Likely bot"]
    )
    expect(waiting.first).to_contain_text("may still have refused it")
    expect(waiting.nth(2)).to_contain_text("have it sent again")
    expect(waiting.locator(".ok")).to_have_count(0)
    expect(waiting.first.locator("button, input")).to_have_count(0)
    expect(held).to_contain_text(["evening", "WON", "Malware", "Invoice"])
    held.last.get_by_role("button").click()
    expect(held.last).to_contain_text("Released by helpdesk")
    held.first.get_by_role("checkbox").check()
    page.get_by_text("1 mail from likely spam bots").click()
    page.evaluate("scrollTo(0, 0)")  # Otherwise the sticky bars cover rows.
    picture = Path(os.environ.get("PICTURE", tmp_path / "help-desk.png"))
    from PIL import Image  # It is of the group `browser`, too.

    shot = Image.open(io.BytesIO(page.screenshot(full_page=True))).convert("RGB")
    shot.quantize(256, Image.Quantize.MAXCOVERAGE).save(picture, optimize=True)
    assert picture.stat().st_size < 120_000


def test_held_mail_can_be_released_in_bulk(
    page: Page, web: WebClient, cluster: ServedCluster, smtp: SmtpServer
) -> None:
    port = cluster.nodes[0].lmtp
    hold(port, "a@example.net", ["mo@example.org"], "Rota: infected", mark="X-Virus-Status: Infected (Test)")
    hold(port, "b@example.net", ["mo@example.org"], "Rota: discarded meanwhile")
    shown = "A very long name " * 20 + "<real@sender.example>"
    hold(port, "c@example.net", ["mo@example.org", "pia@example.org"], "Rota: " + "and so on " * 75, shown=shown)
    sign_in(page, web, "ann")
    held = page.locator("#held-mails li")
    expect(held.first).to_contain_text("Rota: and so on")
    expect(page.locator("#desk")).to_contain_text("nothing of mail that was rejected")

    page.get_by_label("Subject").fill("rota:")
    page.keyboard.press("Enter")
    expect(page.locator("#held-mails-note")).to_have_text("4 mails.")
    expect(held.first).to_contain_text("… <real@sender.example>")
    expect(held.first).to_contain_text("c@example.net")
    expect(held.last).to_contain_text("Malware")
    expect(held.last.locator("button, input")).to_have_count(0)

    web.control.quarantine.discard(web.desk("held", subject="discarded meanwhile")["mails"][0]["id"])
    before = len(smtp.taken)
    page.locator("#held-card").get_by_label("All shown").check()
    page.get_by_role("button", name="Release 3 selected").click()
    question = page.locator("#held-question")
    expect(question).to_contain_text("Release 3 mails to 2 different recipients?")
    assert_accessible(page)
    page.keyboard.press("Enter")
    expect(question).to_be_empty()
    page.get_by_role("button", name="Release 3 selected").dblclick()
    held.first.get_by_role("checkbox").uncheck()
    expect(question).to_be_empty()
    assert len(smtp.taken) == before
    held.first.get_by_role("checkbox").check()
    page.get_by_role("button", name="Release 3 selected").click()
    page.get_by_role("button", name="Release 3 mails").click()
    expect(page.locator("#held-outcome")).to_have_text("2 of 3 released. 1 not released: see below.")
    expect(held).to_contain_text(["Handed to the mail server for mo@", "for pia@", "no longer held", "Only the admin"])
    recipients = [line for each in smtp.taken[before:] for line in each.commands if line.startswith(b"RCPT")]
    assert recipients == [b"RCPT TO:<mo@example.org>", b"RCPT TO:<pia@example.org>"]

    page.set_viewport_size({"width": 375, "height": 667})
    # The real time is narrower during most of the day.
    held.first.locator(".facts").evaluate("facts => facts.firstChild.data = 'May 28, 2026, 10:00 AM'")
    assert held.first.get_by_role("heading").bounding_box()["height"] < 60
    assert held.first.bounding_box()["height"] < 667 / 2
    assert_accessible(page)


def release_selected(page: Page, mails: int, question: str = "") -> None:
    page.get_by_role("button", name=f"Release {mails} selected").click()
    expect(page.locator("#held-question")).to_contain_text(question)
    page.get_by_role("button", name=f"Release {mails} mails").dblclick()


def test_bulk_release_without_an_answer_is_uncertain(
    page: Page, web: WebClient, cluster: ServedCluster, smtp: SmtpServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    hold(cluster.nodes[0].lmtp, "all@mute.example", ["ida@example.org", "jon@example.org"], "No answer")
    sign_in(page, web, "ann")
    held, _ = search(page, web, "mute.example", 2, 0)
    before = len(smtp.taken)
    monkeypatch.setitem(smtp.answers, ".", "")
    for question in ("", "2 mails: A release was started"):
        page.get_by_label("All shown").check()
        release_selected(page, 2, question)
        expect(page.locator("#held-outcome .warning")).to_have_text("2 uncertain: may have been released.")
        expect(held.get_by_role("checkbox", checked=False)).to_have_count(2)
        assert len(smtp.taken) == before + 2
    assert_accessible(page)


@pytest.mark.parametrize("searches_again", [False, True])
def test_one_confirmation_releases_a_selection_after_an_outage(
    page: Page, web: WebClient, cluster: ServedCluster, smtp: SmtpServer, searches_again: bool
) -> None:
    sender = f"all@outage{searches_again:d}.example"
    hold(cluster.nodes[0].lmtp, sender, ["ida@example.org", "jon@example.org"], "Outage")
    sign_in(page, web, "ann")
    search(page, web, sender, 2, 0)
    before = len(smtp.taken)
    page.get_by_label("All shown").check()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(smtp.answers, "RCPT", "450 later")
        release_selected(page, 2)
        expect(page.locator("#held-outcome")).to_have_text("0 of 2 released. 2 not released: see below.")
    if searches_again:
        search(page, web, sender, 2, 0)
        page.get_by_label("All shown").check()
    release_selected(page, 2, "2 mails: A release has failed.")
    expect(page.locator("#held-outcome")).to_have_text("2 of 2 released.")
    recipients = [line for each in smtp.taken[before:] for line in each.commands if line.startswith(b"RCPT")]
    assert recipients == [b"RCPT TO:<ida@example.org>", b"RCPT TO:<jon@example.org>"]


def test_bulk_release_asks_about_an_attempt_that_its_question_did_not_name(
    page: Page, web: WebClient, cluster: ServedCluster, smtp: SmtpServer
) -> None:
    hold(cluster.nodes[0].lmtp, "all@stale.example", ["ida@example.org", "jon@example.org"], "Stale")
    sign_in(page, web, "ann")
    held, _ = search(page, web, "stale.example", 2, 0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(smtp.answers, "RCPT", "450 later")
        web.desk("release", id=web.desk("held", address="stale.example")["mails"][0]["id"], number=2)
    before = len(smtp.taken)
    held.first.get_by_role("button").dispatch_event("click", {"detail": 2})  # The rest of a double click elsewhere.
    expect(held.first.get_by_role("status")).to_be_empty()
    page.get_by_label("All shown").check()
    release_selected(page, 2)
    expect(page.locator("#held-outcome")).to_have_text("1 of 2 released. 1 to be confirmed below.")
    expect(held.last.get_by_role("button", name="Release anyway")).to_be_visible()
    assert len(smtp.taken) == before + 1


def test_node_without_a_quarantine_offers_no_release(
    page: Page, web: WebClient, cluster: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, _ = cluster.nodes
    hold(second.lmtp, "a@example.net", ["fay@example.org"], "Elsewhere")
    hold(second.lmtp, "a@example.net", ["gil@example.org"], "For another")
    try:
        with monkeypatch.context() as patch:
            patch.setattr(MailHost, "command", WebServed.command)
            assert first.stop() == 0
            first.start()
        sign_in(page, web, "ann")
        held, _ = search(page, web, "fay@", 1, 0)
        expect(held).to_contain_text("Only a server with the quarantine")
        expect(held.locator("button, input")).to_have_count(0)
        expect(page.locator("#held-mails-note")).to_contain_text("has searched only their envelopes")
        assert_accessible(page)
    finally:
        first.stop()
        first.start()
        eventually(cluster.settled_but_for_load)


def test_bulk_release_can_be_stopped(page: Page, web: WebClient, cluster: ServedCluster, smtp: SmtpServer) -> None:
    hold(cluster.nodes[0].lmtp, "all@staff.example", [f"staff{n}@example.org" for n in range(3)], "To all")
    sign_in(page, web, "ann")
    search(page, web, "staff.example", 3, 0)
    before = len(smtp.taken)
    stopped = threading.Event()
    smtp.before["DATA"] = lambda: stopped.wait(60)
    page.locator("#held-card").get_by_label("All shown").check()
    page.get_by_role("button", name="Release 3 selected").click()
    page.get_by_role("button", name="Release 3 mails").click()
    page.get_by_role("button", name="Stop").click()
    stopped.set()
    expect(page.locator("#held-outcome")).to_have_text("1 of 3 released. 2 not tried.")
    assert len(smtp.taken) == before + 1


def test_slow_search_shows_its_progress(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    """A search that takes seconds needs very many mails, so the node's first answer is made an unfinished one."""
    sign_in(page, web, "ann")
    expect(page.locator("#held-mails-note")).not_to_contain_text("Searching")
    requests: list[Route] = []
    page.route("**/desk/held", lambda route: requests.append(route))
    page.get_by_label("Subject").fill("no such subject")
    page.keyboard.press("Enter")
    eventually(lambda: page.title() and requests)
    requests[0].fulfill(json={**web.desk("held", subject="no such subject"), "next": "f" * 32, "progress": 0.42})
    expect(page.locator("#held-mails-note")).to_have_text("Searching… 42 %")
    expect(page.get_by_role("progressbar")).to_have_js_property("value", 0.42)
    eventually(lambda: page.title() and len(requests) == 2)
    requests[1].continue_()
    expect(page.locator("#held-mails-note")).to_have_text("None found.")
    expect(page.get_by_role("progressbar")).to_have_count(0)


@pytest.mark.parametrize("body", ["<html><h1>502 Bad Gateway</h1></html>", ""])
def test_error_page_of_a_proxy_counts_as_no_answer(page: Page, web: WebClient, body: str) -> None:
    sign_in(page, web, "ann")
    expect(page.locator("#held-mails-note")).not_to_contain_text("Searching")
    page.route("**/desk/held", lambda route: route.fulfill(status=502, content_type="text/html", body=body))
    page.keyboard.press("Enter")
    expect(page.locator("#held-mails-note")).to_contain_text("The server does not answer.")


def test_request_that_gets_no_answer_times_out(page: Page, web: WebClient) -> None:
    sign_in(page, web, "ann")
    expect(page.locator("#held-mails-note")).not_to_contain_text("Searching")
    page.route("**/desk/held", lambda route: None)
    page.evaluate(
        "() => { const timeout = AbortSignal.timeout; AbortSignal.timeout = () => timeout.call(AbortSignal, 1) }"
    )
    page.keyboard.press("Enter")
    expect(page.locator("#held-mails-note")).to_contain_text("The server does not answer.")
    page.unroute_all(behavior="ignoreErrors")


def test_help_desk_warns_when_a_search_is_incomplete(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    first = cluster.nodes[0]
    hold(first.lmtp, "ty@far.example", ["ute@example.org"], "Rechnung für März 4711", shown="山田 <ty@far.example>")
    sign_in(page, web, "ann")
    expect(page.get_by_text("Waiting mail was not searched")).to_be_visible()
    page.get_by_label("Subject").fill("4711 Rechnung")
    search(page, web, "山田", 1, 0)
    expect(page.get_by_text("Waiting mail was not searched")).to_be_hidden()
    expect(page.locator("#waiting-gaps")).to_contain_text("The subject was not searched")


def test_duplicate_search_results_are_shown_once(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    """Only a large greylist is searched in several parts, so the node's first answer is made an unfinished one."""
    ask(cluster.nodes[0], sender="twice@found.example", recipient="val@example.org")
    eventually(lambda: [row["client_kind"] for row in web.desk("waiting", address="twice@")["mails"]] == ["server"])
    sign_in(page, web, "ann")
    requests: list[Route] = []
    page.route("**/desk/waiting", lambda route: requests.append(route))
    page.keyboard.type("twice@\n")
    eventually(lambda: page.title() and requests)
    unfinished = {"next": bytes(16).hex(), "progress": 0, "without_log": ["mx3"]}
    requests[0].fulfill(json=web.desk("waiting", address="twice@") | unfinished)
    expect(page.locator("#waiting-gaps")).to_contain_text("may still be missing. The mail log of mx3 cannot be read")
    waiting = page.locator("#waiting-mails li")
    waiting.get_by_role("checkbox").check()
    eventually(lambda: page.title() and len(requests) == 2)
    requests[1].continue_()
    expect(page.locator("#waiting-mails-note")).to_have_text("1 mail.")
    expect(waiting.get_by_role("checkbox")).to_be_checked()
    expect(page.locator("#waiting-gaps")).not_to_contain_text("may still be missing")


def test_long_search_result_is_paginated(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    with PolicyClient(cluster.nodes[0].policy) as postfix:
        for n in range(300):
            postfix.ask(client_name="mail.many.example", sender="list@many.example", recipient=f"user{n}@example.org")
    sign_in(page, web, "ann")
    page.keyboard.type("many.example\n")
    expect(page.locator("#waiting-mails-note")).to_contain_text("there may be more")
    page.get_by_role("button", name="Show more deferred mail").click()
    expect(page.locator("#waiting-mails-note")).to_have_text("300 mails.")
    expect(page.locator("#held-mails-note")).to_have_text("None found.")


def test_allowing_a_suspected_bot_requires_confirmation(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    first = cluster.nodes[0]
    for sender in ("a@clinic.example", "b@garage.example"):
        ask(first, sender=sender, recipient="wes@example.org")
    forged = {"sender": "c@bank.example", "recipient": "wes@example.org", "client_address": "198.18.9.3"}
    ask(first, client_name="unknown", **forged)
    sign_in(page, web, "ann")
    _, waiting = search(page, web, "wes@", 0, 3)
    expect(waiting).to_contain_text(["garage", "clinic", "Likely bot"])
    expect(waiting.last).to_be_hidden()
    expect(page.locator("#waiting-searched")).to_contain_text(f"{first.name} back to")
    page.get_by_label("All from mail servers").check()
    page.get_by_role("button", name="Let through 2 selected").click()
    page.get_by_role("button", name="Let through 2 mails").click()
    expect(page.locator("#waiting-outcome")).to_have_text("2 of 2 let through.")

    _, bot = search(page, web, "wes@ bank", 0, 1)
    expect(page.get_by_text("No deferred mail from a mail server")).to_be_visible()
    expect(bot).to_be_visible()
    bot.get_by_role("button").click()
    expect(bot).to_contain_text("every computer in 198.18.9.0/24 send as c@bank.example")
    assert_accessible(page)
    page.keyboard.press("Enter")
    expect(bot).not_to_contain_text("every computer")
    assert ask(first, client_name="unknown", **forged).startswith("DEFER")
    bot.get_by_role("button").click()
    bot.get_by_role("button", name="Let through anyway").click()
    expect(bot).to_contain_text("Sender is let through")


def test_allowing_a_sender_that_fails_spf_requires_confirmation(
    page: Page, web: WebClient, cluster: ServedCluster
) -> None:
    for client, name, sender in [
        ("198.51.100.9", "dd41236.hoster.example", "kim_1984@dentist.example"),
        ("203.0.113.66", "mail.promo.example", "billing@savings.example"),
        ("198.18.70.3", "unknown", "prize@lottery.example"),
    ]:
        ask(cluster.nodes[1], client_address=client, client_name=name, sender=sender, recipient="zoe@example.org")
    sign_in(page, web, "ann")
    _, waiting = search(page, web, "zoe@", 0, 3)
    forged, real, _ = waiting.all()
    expect(real).to_contain_text("kim_1984@dentist.example")
    expect(real).to_contain_text("SPF pass")
    expect(real).not_to_contain_text("Likely bot")
    expect(forged).to_contain_text("May be forged")
    expect(forged).to_contain_text("SPF fail: the sender’s domain does not allow")
    expect(forged.get_by_role("checkbox")).to_have_count(0)
    forged.get_by_role("button").click()
    expect(forged).to_contain_text("does not allow this computer to send its mail (SPF fail)")
    assert_accessible(page)
    forged.get_by_role("button", name="Let through anyway").click()
    expect(forged).to_contain_text("Sender is let through")


def test_rows_explain_spf_results_and_offer_only_useful_buttons(
    page: Page, web: WebClient, cluster: ServedCluster
) -> None:
    for client, name, sender in [
        ("198.51.100.9", "dd50111.hoster.example", "office@dentist.example"),
        ("203.0.113.66", "unknown", "office@dentist.example"),
        ("198.18.80.3", "mail.florist.example", "shop@florist.example"),
        ("198.18.81.3", "mail.painter.example", "info@painter.example"),
        ("198.18.82.3", "mail.printer.example", ""),
    ]:
        ask(cluster.nodes[1], client_address=client, client_name=name, sender=sender, recipient="abe@example.org")
    sign_in(page, web, "ann")
    eventually(lambda: sum(len(row["history"]) for row in web.desk("waiting", address="abe@")["mails"]) == 5)
    _, waiting = search(page, web, "abe@", 0, 4)
    bounce, without_record, faulty, imitated = waiting.all()
    expect(bounce).to_contain_text("Must wait")
    expect(bounce.locator("button, input")).to_have_count(0)
    expect(without_record).to_contain_text("SPF none: the sender’s domain does not say")
    expect(faulty).to_contain_text("SPF permerror: the sender’s domain has a mistake")
    expect(imitated.get_by_role("heading")).to_have_text("Waiting")
    imitated.get_by_role("button").click()
    expect(imitated).to_contain_text("every computer in 198.51.100.0/24")
    assert_accessible(page)


def test_page_warns_before_allowing_a_possibly_forged_sender(
    page: Page, web: WebClient, cluster: ServedCluster
) -> None:
    for sender, last_name in (("a@bakery.example", "mx2.bakery.example"), ("b@bakery.example", "mail.forger.example")):
        mail = {"sender": sender, "recipient": "yan@example.org"}
        ask(cluster.nodes[0], client_address="198.18.20.3", **mail)
        ask(cluster.nodes[0], client_address="198.18.21.3", client_name=last_name, **mail)
    sign_in(page, web, "ann")
    eventually(lambda: [len(row["history"]) for row in web.desk("waiting", address="yan@")["mails"]] == [2, 2])
    _, waiting = search(page, web, "yan@", 0, 2)
    mixed, pooled = waiting.all()
    expect(pooled.get_by_role("checkbox")).to_have_count(1)
    assert mixed.get_by_role("checkbox").count() == 0
    mixed.get_by_role("button").click()
    expect(mixed).to_contain_text("one of them may be a forger. This lets every computer in 198.18.21.0/24 send as")


def test_search_finds_legitimate_mail_despite_a_flood_of_bot_mail(
    page: Page, web: WebClient, cluster: ServedCluster
) -> None:
    ask(cluster.nodes[0], sender="wanted@library.example", recipient="xia@flooded.example")
    with PolicyClient(cluster.nodes[0].policy) as postfix:
        for n in range(300):
            postfix.ask(client_name="unknown", sender="spam@bots.example", recipient=f"user{n}@flooded.example")
    sign_in(page, web, "ann")
    page.keyboard.type("flooded.example\n")
    expect(page.locator("#waiting-mails-note")).to_contain_text("301 mails")
    expect(page.locator("#waiting-mails li").first).to_contain_text("wanted@library.example")


def test_failures_are_shown_as_readable_messages(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    first, second, third = cluster.nodes
    hold(first.lmtp, "a@example.net", ["lee@example.org"], "")
    sign_in(page, web, "ann")
    held, _ = search(page, web, "lee@", 1, 0)
    try:
        second.pause()
        third.pause()
        held.get_by_role("button").click()
        expect(held).to_contain_text("Too few mail servers are reachable")
        assert_accessible(page)
        assert first.stop() == 0
        held.get_by_role("button").click()
        expect(held).to_contain_text("The server does not answer")
    finally:
        second.resume()
        third.resume()
    first.start()
    web.control.revoke_web_tokens()
    held.get_by_role("button").click()
    expect(page.get_by_role("alert")).to_contain_text("was withdrawn. Ask the administrator")
    expect(page.get_by_text("raftcluster web token")).to_be_hidden()
    assert_accessible(page)
    assert "lee@" not in page.content()
    assert "Traceback" not in first.log()
