"""The manual's site in Chromium, both opened as files and from a web server."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.long.monitoring import chromium
from tests.long.monitoring.chromium import expect
from tests.support.checkout import ROOT

pytestmark = pytest.mark.nightly(part="browser")

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

PHONE_WIDTH = 375

browser = chromium.browser


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    options = ["--config-file", "docs/site/mkdocs.yml", "--site-dir", folder]
    subprocess.run([sys.executable, "-m", "mkdocs", "build", *options], cwd=ROOT, check=True)
    return folder


@pytest.fixture(params=["files", "server"])
def address(request: pytest.FixtureRequest, site: Path) -> Iterator[str]:
    """The address of the site, with a slash at its end."""
    if request.param == "files":
        yield f"{site.as_uri()}/"
        return
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(site))) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture
def page(browser: Browser, address: str) -> Iterator[Page]:
    """A page that must have no script errors, and must request nothing from outside the site."""
    faults: list[object] = []
    with browser.new_context() as context:
        context.set_default_timeout(120_000)
        context.on("request", lambda request: request.url.startswith((address, "blob:")) or faults.append(request.url))
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(error))
        yield page
    assert faults == []


def test_manual_search_returns_the_matching_page(page: Page, address: str) -> None:
    page.goto(f"{address}reference/exit-codes.html")
    page.get_by_role("textbox", name="Search").press_sequentially("exim")
    page.locator(".md-search-result a[href*='mail/postfix.html']").first.click()
    expect(page.get_by_role("heading", level=1).last).to_contain_text("Postfix")


@pytest.mark.parametrize("address", ["files"], indirect=True)
def test_source_links_open_the_repository_files(page: Page, address: str) -> None:
    page.goto(f"{address}repository/examples/index.html")
    page.get_by_role("link", name="The web shop").click()
    expect(page.locator("article pre code")).to_have_text((ROOT / "examples/web_service.py").read_text())


@pytest.mark.parametrize("address", ["files"], indirect=True)
def test_pages_do_not_scroll_horizontally_on_a_phone(page: Page, address: str, site: Path) -> None:
    page.set_viewport_size({"width": PHONE_WIDTH, "height": 700})
    # Each page would otherwise spend seconds on building the index of the search.
    page.add_init_script("window.Worker = class extends EventTarget { postMessage() {} }")
    # Only a web server shows 404.html, whose links are absolute.
    names = sorted({str(file.relative_to(site)) for file in site.rglob("*.html")} - {"404.html"})
    widths = {}
    for name in names:
        page.goto(address + name)
        widths[name] = page.evaluate("document.documentElement.scrollWidth")
    assert "index.html" in widths
    assert {name: width for name, width in widths.items() if width > PHONE_WIDTH} == {}


def test_built_site_excludes_the_documentation_build_scripts(site: Path) -> None:
    assert list(site.rglob("*.py*")) == list(site.glob("repository/**/*.py.html"))
