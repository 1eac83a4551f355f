"""The help desk and the digest's page in Chromium, with real Postfix, at a desktop's width and at a phone's.

The node releases mail through a relay that can lose or delay Postfix's last answer.
To look at the screenshots, run it with `-o tmp_path_retention_policy=all --basetemp=FOLDER`.
"""

import email.policy
import re
import shutil
import socket
import threading
from contextlib import ExitStack, suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

from raftcluster.assembly.client import Client
from raftcluster.errors import OutcomeUnknown
from tests.e2e.hosts import Hosts
from tests.e2e.node import READY_SECONDS, RaftNode
from tests.e2e.quarantine_host import ANN, MARK, STOCK_LMTP, MailHost
from tests.long.monitoring.chromium import FLAGS, NO_LOOK_UPS, assert_accessible, expect
from tests.support.digest_site import command, link_in, write_settings
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="browser")

RELAY_PORT, POSTFIX_PORT, PAGE_PORT = 9781, 9780, 9785
LIST, LOCAL_USER = "announce@lists.test", "nobody@lists.test"
MAIN_CF = "mydestination = lists.test\nalias_maps = inline:{ announce=|/bin/true }\nmailbox_transport = virtual\n"
SUPPLIER = "accounts.receivable@supplier-of-office-goods.example"
BANNED = "X-Amavis-Alert: BANNED, message contains .exe\r\n"
PADDING = f"X-Padding: {'x' * 900}\r\n" * 100
PHONE = {"width": 360, "height": 740}


class Relay(ThreadingTCPServer):
    """Passes SMTP on to Postfix. Create it inside the host, so that its threads are there too."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", RELAY_PORT), RelayedSession)
        self.drops = False
        self.may_answer = threading.Event()
        self.may_answer.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()


class RelayedSession(StreamRequestHandler):
    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", POSTFIX_PORT)) as postfix, postfix.makefile("rb") as answers:
            threading.Thread(target=self._pass_commands, args=[postfix], daemon=True).start()
            with suppress(OSError):
                for answer in answers:
                    if b"queued as" in answer and (self.server.drops or not self.server.may_answer.wait(120)):
                        break
                    self.wfile.write(answer)
                self.connection.shutdown(socket.SHUT_RDWR)

    def _pass_commands(self, postfix: socket.socket) -> None:
        with suppress(OSError):
            while data := self.connection.recv(65536):
                postfix.sendall(data)


def broken_words(page) -> list[str]:
    """Return the labels and the halves of addresses that take more than one line."""
    lines = "(range = new Range(), range.selectNodeContents(each), range.getClientRects().length)"
    script = f"all => all.filter(each => {lines} > 1).map(each => each.textContent)"
    return page.locator(".mail dt, .mail .unit .unit").evaluate_all(script)


def test_pages_say_what_happened_and_ask_before_they_send_again(system_log, tmp_path):
    from playwright.sync_api import sync_playwright  # It is of the group `browser`.

    with ExitStack() as stack:
        hosts = stack.enter_context(Hosts(2))
        node = RaftNode(hosts, 1, tmp_path)
        node.init()
        workers = str(node.directory / "workers.sock")
        places = ("--quarantine", "127.0.0.1:9779", "--release", f"127.0.0.1:{RELAY_PORT}", "--web", "127.0.0.1:9778")
        node.launch(*places, "--workers", workers)
        stack.callback(node.stop)
        node.wait_for_leader()
        control = Client(node.directory / "control.sock", timeout=READY_SECONDS)
        host = MailHost(hosts, system_log, node)
        postfix = stack.enter_context(host.postfix(MAIN_CF, STOCK_LMTP + "local unix - n n - - local\n"))
        with hosts.inside(1):
            relay = stack.enter_context(Relay())
            stack.callback(relay.shutdown)
            stack.callback(relay.may_answer.set)
            playwright = stack.enter_context(sync_playwright())
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[*FLAGS, NO_LOOK_UPS])
        desk, digest = (browser.new_page(ignore_https_errors=True, viewport=PHONE) for _ in range(2))
        faults = []
        desk.on("pageerror", lambda error: faults.append(error))

        def photograph(page, name):
            for width in (1100, PHONE["width"]):
                page.set_viewport_size({**PHONE, "width": width})
                page.screenshot(path=tmp_path / f"{name}-{width}.png", full_page=True)
                assert page.evaluate("document.documentElement.scrollWidth") <= width

        def arrivals(subject):
            eventually(lambda: not postfix.queued(), what="the queue is empty")
            return len(postfix.found(subject))

        def search():
            desk.get_by_label("Sender or recipient").fill(ANN)
            desk.keyboard.press("Enter")
            expect(desk.locator("#held-mails-note")).to_have_text("6 mails.")

        def row(page, subject):
            return page.locator(".mail", has=page.get_by_text(subject, exact=True))

        headers = {"Dropped": "", "Lost": "", "Slow": "", "Program": BANNED, "Padded": PADDING + BANNED}
        with host.client() as smtp:
            for subject, fields in headers.items():
                smtp.sendmail(
                    SUPPLIER, [ANN], f"From: Supplier <{SUPPLIER}>\r\nSubject: {subject}\r\n{MARK}{fields}\r\n"
                )
            smtp.sendmail("", [ANN, LIST, LOCAL_USER], f"From: Your Bank\r\nSubject: Account\r\n{MARK}\r\n")
        eventually(lambda: control.quarantine.usage()["messages"] == 6, what="the mail is held")

        # Only the virtual and the local mailbox get a digest.
        settings = write_settings(tmp_path, url=f"http://127.0.0.1:{PAGE_PORT}", domains=None, socket=workers)
        sent = hosts.run(1, "env", f"MAIL_CONFIG={postfix.configuration}", *command(settings, "send"))
        assert (sent.returncode, "sent 2 of 3" in sent.stderr) == (0, True), sent.stderr
        assert f"do not lead to one mailbox of the site: {LIST}" in sent.stderr
        assert f"To: {LOCAL_USER}" in postfix.delivered("1 new message is held")
        text = postfix.delivered("6 new messages are held").partition("\n")[2]
        link = link_in(email.message_from_string(text, policy=email.policy.default))
        assert f"to=<{LIST}>, relay=local" not in postfix.log()
        server = hosts.start(1, "the page", command(settings, "serve"), tmp_path / "page.log")
        stack.callback(server.stop)
        eventually(lambda: server.alive() and hosts.listens(1, PAGE_PORT, at="127.0.0.1"), what="the page is served")
        digest.goto(link)
        expect(row(digest, "Account")).to_contain_text("Your Bank, sent by no address")
        desk.goto(f"{control.status()['web']['url']}#token={control.web_token(desk='Kim')['token']}")
        search()
        assert broken_words(desk) == []

        # Postfix takes a mail, but its answer is lost. A short claim saves the test two minutes for the second mail.
        relay.drops = True
        row(desk, "Dropped").get_by_role("button").click()
        expect(row(desk, "Dropped")).to_contain_text("It is not certain whether this worked")
        row(desk, "Dropped").get_by_role("button").click()
        expect(row(desk, "Dropped")).to_contain_text("it was not sent again")
        with pytest.raises(OutcomeUnknown):
            control.quarantine.release(
                control.quarantine.search(subject="Lost").messages[0].id, 1, author="Lee", claim=3
            )
        relay.drops = False

        # Postfix takes a mail, and its answer hangs. Both pages answer nevertheless.
        relay.may_answer.clear()
        row(desk, "Program").get_by_role("button").click()
        expect(row(desk, "Program")).to_contain_text("an attachment that your site forbids")
        assert arrivals("Program") == 0
        row(desk, "Program").get_by_role("button", name="Release anyway").click()
        digest.get_by_label("Slow").check()
        digest.get_by_role("button").click(timeout=60_000)
        expect(digest.get_by_role("alert")).to_contain_text("Perhaps released")
        expect(row(digest, "Slow")).to_contain_text(re.compile(r"has no result yet.*\(you,\s+20", re.DOTALL))
        expect(row(desk, "Program")).to_contain_text("It is not certain whether this worked")
        photograph(digest, "digest-hanging")
        relay.may_answer.set()
        eventually(lambda: digest.reload() and "Released" in row(digest, "Slow").inner_text())
        assert digest.get_by_role("alert").count() == 0

        # The desk's rows are out of date, and the server asks all the same.
        row(desk, "Lost").get_by_role("button").click()
        expect(row(desk, "Lost")).to_contain_text("not known whether the mail has arrived. (Lee, ")
        row(desk, "Padded").get_by_role("button").click()
        expect(row(desk, "Padded")).to_contain_text("an attachment that your site forbids")
        photograph(desk, "desk-asking")
        assert_accessible(desk)
        search()
        for page in (desk, digest):
            expect(row(page, "Dropped")).to_contain_text(re.compile(r"A release was started.*\(Kim,", re.DOTALL))
            expect(row(page, "Lost")).to_contain_text(re.compile(r"not known whether.*\(Lee,", re.DOTALL))
        expect(row(digest, "Lost").get_by_role("checkbox")).to_have_count(0)
        photograph(desk, "desk-searched")

        digest.get_by_label("Padded").check()
        row(digest, "Lost").get_by_text("Send it again").click()
        digest.get_by_role("checkbox", name="I have looked in my mailbox").check()
        photograph(digest, "digest-confirming")
        assert arrivals("Lost") == 1
        digest.get_by_role("button").click()
        expect(digest.get_by_role("status")).to_contain_text("1 message: Released")
        expect(digest.get_by_role("alert")).to_contain_text("forbidden attachment")
        expected = {"Dropped": 1, "Lost": 2, "Slow": 1, "Program": 1, "Padded": 0, "Account": 0}
        assert ({subject: arrivals(subject) for subject in expected}, faults) == (expected, [])
