"""The status page of a cluster without mail in Chromium, also with the cards of a program's own extensions."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.extension import Extension, PagePart
from tests.long.monitoring import chromium
from tests.long.monitoring.chromium import assert_accessible, expect
from tests.support.helpers import eventually, free_ports
from tests.support.visits import Visits, founded_without_mail
from tests.support.web_client import WebClient

pytestmark = pytest.mark.nightly(part="browser")

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

browser = chromium.browser

MAIL_WORDS = re.compile(r"mail|desk|greylist|postfix|quarantine|sender|checks|on_unavailable", re.IGNORECASE)


class Faulty(Extension):
    """Its script fails at each overview. Its name needs quoting in an address."""

    name = "faulty öne"

    def page_part(self) -> PagePart:
        script = 'import { addPart } from "./parts.js"; addPart({ showOverview() { throw new Error("planted") } });'
        return PagePart(script=script)


@pytest.fixture
def errors() -> list[str]:
    """All that the browser's console has shown."""
    return []


@pytest.fixture
def page(browser: Browser, errors: list[str]) -> Iterator[Page]:
    with browser.new_context(ignore_https_errors=True) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(error.message))
        page.on("console", lambda line: errors.append(line.text))
        yield page


def test_status_page_shows_only_members_and_alarms_when_mail_is_disabled(
    page: Page, errors: list[str], tmp_path: Path
) -> None:
    path = founded_without_mail(tmp_path / "app1")
    with Service(path, web="127.0.0.1:0", ready_seconds=60) as first:
        web = WebClient(path)
        invitation = web.control.members.invite("app2")
        member = web.control.members.get(first.node.id)
        address = (member.host, member.port)
        listen = ("127.0.0.1", free_ports(1)[0])
        raftcluster.join(tmp_path / "app2", address=address, token=str(invitation), node="app2", listen=listen)
        with Service(tmp_path / "app2", ready_seconds=60, give_up_vote=False):
            eventually(lambda: len(first.node.status()["voters"]) == 2)
            page.goto(f"{web.url}#token={web.token}")
            expect(page.locator("#summary")).to_contain_text("leads. 2 of 2 voters linked")
            expect(page.locator("#members li")).to_contain_text(["app1", "app2"])
            assert page.locator("#overview h2").all_text_contents() == ["Alarms", "Members"]
            assert MAIL_WORDS.findall(page.content()) == []
        expect(page.locator("#summary")).to_contain_text("No quorum")
        expect(page.locator("#alarms")).to_contain_text("quorum")
        assert MAIL_WORDS.findall(page.content()) == []
        assert errors == []
        assert_accessible(page)

        page.goto(f"{web.url}#token=desk-616e6e.never.0")
        expect(page.get_by_role("alert")).to_contain_text("is for another page")
        assert MAIL_WORDS.findall(page.content()) == []


def test_failing_extension_does_not_break_the_status_page(page: Page, errors: list[str], tmp_path: Path) -> None:
    with Service(founded_without_mail(tmp_path), web="127.0.0.1:0", ready_seconds=60, extensions=[Faulty, Visits]):
        web = WebClient(tmp_path)
        page.goto(f"{web.url}#token={web.token}")
        count = page.locator("#visits-count")
        expect(count).to_have_text("0 visits in shop")
        expect(count).to_have_css("font-weight", "700")
        expect(page.locator("#members li")).to_contain_text("for app1")
        web.get("/visits/add", method="POST", body="")
        expect(count).to_have_text("1 visits in shop")
        page.get_by_role("button", name="Sign out").click()
        expect(count).to_be_empty()
        assert set(errors) == {"planted"}
