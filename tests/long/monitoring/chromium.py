"""Chromium, as fixtures. The group `browser` is imported only when a test runs, so that any pytest can collect them."""

import shutil
from collections.abc import Iterator
from importlib.util import find_spec
from typing import TYPE_CHECKING

import pytest

from tests.support.web_client import WebClient

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Locator, LocatorAssertions, Page

FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
NO_LOOK_UPS = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
MARKUP = "<img/src=x/onerror=alert(1)><u>" + "long" * 30


def expect(locator: Locator) -> LocatorAssertions:
    """Playwright's `expect`, with the patience that a busy machine needs."""
    from playwright import sync_api

    sync_api.expect.set_options(timeout=90_000)
    return sync_api.expect(locator)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    assert find_spec("playwright"), "These tests need Playwright. Run them with `./run test`, which installs it."
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[*FLAGS, NO_LOOK_UPS])


@pytest.fixture
def page(browser: Browser, web: WebClient) -> Iterator[Page]:
    """A page that must have no script errors, and must request nothing from elsewhere."""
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
    from axe_playwright_python.sync_playwright import Axe

    for scheme, width in (("dark", 320), ("light", 1280)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 900})
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        found = Axe().run(page)
        assert not found.violations_count, found.generate_report()
