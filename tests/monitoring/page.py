"""The status page in Chromium. With `-s` its load time is printed."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from statistics import median

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.support.policy_client import PolicyClient
from tests.support.served import Cluster
from tests.support.web_client import WebClient

FLAGS = "--disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update --disable-sync".split()
NO_LOOK_UPS = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
MARKUP = "<img/src=x/onerror=alert(1)><u>" + "long" * 30
expect.set_options(timeout=90_000)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[*FLAGS, NO_LOOK_UPS])


@pytest.fixture
def page(browser: Browser, web: WebClient) -> Iterator[Page]:
    """It must have no script errors, and request nothing from elsewhere."""
    faults: list[object] = []
    with browser.new_context(ignore_https_errors=True) as context:
        context.set_default_timeout(120_000)
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(error))
        page.on("console", lambda line: "Content Security Policy" in line.text and faults.append(line.text))
        page.on("request", lambda request: request.url.startswith(web.url) or faults.append(request.url))
        yield page
    assert faults == []


def assert_accessible(page: Page) -> None:
    for scheme, width in (("dark", 320), ("light", 1280)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        found = Axe().run(page)
        assert not found.violations_count, found.generate_report()


def test_with_a_keyboard_and_markup_in_mail(page: Page, web: WebClient, cluster: Cluster) -> None:
    def tab(times: int) -> None:
        for _ in range(times):
            page.keyboard.press("Tab")

    with PolicyClient(cluster.nodes[1].policy) as postfix:
        postfix.ask(sender=f"{MARKUP}@example.net", recipient=f"{MARKUP}@example.org", client_name=MARKUP)
        postfix.ask(sender="plain@example.net")
    page.goto(f"{web.url}#token=wröng")
    expect(page.get_by_role("alert")).to_contain_text("expired")
    assert page.url == web.url
    assert_accessible(page)
    page.keyboard.insert_text(f" {web.url}#token={web.token} ")
    page.keyboard.press("Enter")
    expect(page.locator("#summary")).to_contain_text("leads. 3 of 3 voters linked: 1 may fail")
    expect(page.locator("#members li")).to_contain_text(["days left"] * 3)
    expect(page.locator("#waiting tbody tr")).to_contain_text(["First attempt", MARKUP])
    expect(page.get_by_role("img", name="at most 0.")).to_be_visible()
    tab(1)
    page.keyboard.type("LONG")
    expect(page.locator("#waiting tbody tr")).to_have_count(1)
    expect(page.locator("#waiting-note")).to_contain_text("complete for the last 4 h")
    tab(2)
    page.keyboard.press("Enter")
    expect(page.locator("#report")).to_contain_text(MARKUP[:30])
    assert page.locator("main img, main u").count() == 0
    assert_accessible(page)
    page.get_by_role("button", name="Pause").press("Enter")
    expect(page.locator("#overview")).to_have_class("stale")
    page.get_by_role("button", name="Sign out").press("Enter")
    assert "example.net" not in page.content()
    page.reload()
    expect(page.get_by_label("Link or token")).to_be_focused()


def test_the_page_is_small(page: Page, web: WebClient) -> None:
    page.add_init_script(
        "new MutationObserver(() => window.filled ||= document.querySelector('#members li') && performance.now())"
        ".observe(document, {childList: true, subtree: true})"
    )
    times = []
    for _ in range(5):
        page.goto("about:blank")
        page.goto(f"{web.url}#token={web.token}")
        expect(page.locator("#members li")).to_have_count(3)
        times.append(round(page.evaluate("window.filled")))
    size = sum(page.evaluate("performance.getEntries().map(each => each.transferSize ?? 0)"))
    print(f"\npage filled after {median(times)} ms (median of {times}), {size} bytes")
    assert size < 150_000


def test_members_fail_and_return(page: Page, web: WebClient, cluster: Cluster) -> None:
    first, second, third = cluster.nodes
    page.goto(f"{web.url}#token={web.token}")
    summary = page.locator("#summary")
    try:
        third.pause()
        expect(page.locator("#members li").last).to_contain_text("unreachable")
        expect(page.locator("#alarms")).to_contain_text("mx3")
        expect(page.locator("#alarms")).to_contain_text("Remedy: ")
        second.pause()
        expect(summary).to_contain_text("No quorum")
        assert_accessible(page)
        assert first.stop() == 0
        expect(summary).to_contain_text("This node does not answer")
    finally:
        second.resume()
        third.resume()
    first.start()
    expect(summary).to_contain_text("All is well")
    web.control.revoke_web_tokens()
    expect(page.get_by_role("alert")).to_contain_text("revoked")
    assert "Traceback" not in first.log()
