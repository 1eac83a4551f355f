"""The page of the digest in Chromium.

`PICTURE=docs/screenshots/digest.png ./run test --part browser -k 'digest and picture'` renews the README's picture.
"""

import io
import os
from email.utils import parseaddr
from pathlib import Path

import pytest

from tests.long.monitoring import chromium
from tests.long.monitoring.chromium import MARKUP, assert_accessible, expect
from tests.support.digest_site import digest_site, link_in, recipients_at
from tests.support.helpers import eventually

pytestmark = [pytest.mark.nightly(part="browser"), pytest.mark.usefixtures("real_nodes")]

browser = chromium.browser

ANN = "ann@example.org"
HOSTILE = [MARKUP, '"><script>alert(1)</script>', "W" * 300, "\u202efdp.exe שלום", "Z" + "\u0301" * 90, "﷽" * 40]


@pytest.fixture
def site(tmp_path):
    with digest_site(tmp_path) as site, site.page():
        yield site


@pytest.mark.parametrize("width", [1280, 360])
def test_hostile_mail_fits_the_page_and_can_be_released(browser, site, tmp_path, width):
    for subject in HOSTILE:
        site.hold(subject, ANN, "bob@example.org", header=f"From: {MARKUP}\r\n".encode())
    site.send()
    link, dialogs, requests = link_in(site.sent()[0]), [], set()
    # Without its content security policy, the page has to be safe by its escaping alone.
    with browser.new_context(viewport={"width": width, "height": 740}, bypass_csp=True) as context:
        page = context.new_page()
        page.on("dialog", lambda dialog: (dialogs.append(dialog.message), dialog.dismiss()))
        page.on("request", lambda request: requests.add(request.url))
        page.goto(link)
        expect(page.get_by_role("checkbox", checked=False)).to_have_count(len(HOSTILE))
        assert page.evaluate("document.documentElement.scrollWidth") <= width

        for text in ("<script>", "WWWW"):
            page.get_by_text(text).click()
        page.get_by_role("button", name="Release").click()
        expect(page.get_by_role("status")).to_have_text("2 messages: Released to your mailbox.")
        page.reload()
        expect(page.locator(".mail", has_text="Released")).to_contain_text(["WWWW", HOSTILE[1]])
        expect(page.get_by_role("checkbox", checked=False)).to_have_count(len(HOSTILE) - 2)
        page.screenshot(path=tmp_path / "hostile.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        assert page.locator("script, img, u, a").count() == 0
        assert (dialogs, requests) == ([], {link, f"{link}?released=2"})
        assert_accessible(page)
    assert recipients_at(site.releases) == [ANN, ANN]


@pytest.mark.parametrize(
    ("answer", "text", "offered"),
    [
        ("250 taken", "Released to your mailbox", 0),
        ("451 later", "Not released. Try again", 2),
        ("550 no", "has refused it", 0),
        ("", "Perhaps released", 0),
    ],
)
def test_double_tap_shows_what_the_mail_server_has_done(browser, site, answer, text, offered):
    for subject in ("Invoice 2041", "Photos from Saturday"):
        site.hold(subject, ANN)
    is_refused = answer.startswith(("4", "5"))
    site.releases.answers["RCPT" if is_refused else "."] = answer
    with browser.new_context(bypass_csp=True) as context:
        page = context.new_page()
        page.goto(site.links.link_for(ANN))
        for box in page.get_by_role("checkbox").all():
            box.check()
        # A browser abandons the request of the first tap, which the server still carries out.
        page.evaluate("void fetch('', {method: 'POST', body: new FormData(document.forms[0])})")
        eventually(lambda: site.releases.sessions)
        page.get_by_role("button").click()
        expect(page.locator("p[role]")).to_contain_text([text])
        expect(page.locator("p[role] strong")).to_have_text(["2 messages:"])
        expect(page.get_by_role("checkbox")).to_have_count(offered)
        assert_accessible(page)
    assert recipients_at(site.releases) == ([] if is_refused else [ANN, ANN])


def test_picture_for_the_manual(browser, site, tmp_path):
    from PIL import Image  # It is of the group `browser`.

    for sender, subject in (
        ("Prize Office <win@lottery.example>", "You have won! Claim your prize today"),
        ("Garden Club <news@garden.example>", "What to plant this month"),
        ("Carl Meyer <carl@example.net>", "Photos from Saturday"),
        ("Billing <billing@supplier.example>", "Invoice 2041"),
    ):
        site.hold(subject, ANN, header=f"From: {sender}\r\n".encode(), sender=parseaddr(sender)[1].encode())
    with browser.new_context(viewport={"width": 360, "height": 700}) as context:
        page = context.new_page()
        page.goto(site.links.link_for(ANN))
        page.get_by_label("Invoice").check()
        page.get_by_role("button").click()
        expect(page.get_by_role("status")).to_have_text("1 message: Released to your mailbox.")
        page.get_by_label("Photos").check()
        shot = Image.open(io.BytesIO(page.screenshot(full_page=True))).convert("RGB")
    picture = Path(os.environ.get("PICTURE", tmp_path / "digest.png"))
    shot.quantize(256, Image.Quantize.MAXCOVERAGE).save(picture, optimize=True)
    assert picture.stat().st_size < 40_000
