"""The status page in Chromium. With `-s` its load time is printed."""

import json
import re
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

import pytest

from raftcluster.internal.host import PRODUCT
from tests.long.monitoring import chromium
from tests.long.monitoring.chromium import MARKUP, assert_accessible, expect
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient
from tests.support.served import Served, ServedCluster
from tests.support.web_client import WebClient

pytestmark = pytest.mark.nightly(part="browser")

if TYPE_CHECKING:
    from playwright.sync_api import Page

browser = chromium.browser
page = chromium.page


def test_status_page_can_be_navigated_by_keyboard(page: Page, web: WebClient, cluster: ServedCluster) -> None:
    def tab(times: int) -> None:
        for _ in range(times):
            page.keyboard.press("Tab")

    with PolicyClient(cluster.nodes[1].policy) as postfix:
        postfix.ask(sender=f"{MARKUP}@example.net", recipient=f"{MARKUP}@example.org", client_name=MARKUP)
        postfix.ask(sender="plain@example.net")
    page.goto(f"{web.url}#token=wröng")
    expect(page.get_by_role("alert")).to_contain_text("expired")
    expect(page.locator("#sign-in")).to_contain_text("For the help desk, ask the mail administrator")
    assert page.url == web.url
    assert_accessible(page)
    page.keyboard.insert_text(f" {web.url}#token={web.token} ")
    page.keyboard.press("Enter")
    expect(page.locator("#summary")).to_contain_text("leads. 3 of 3 voters linked: 1 may fail")
    expect(page.locator("#members li")).to_contain_text(["days left"] * 3)
    expect(page.locator("#members li")).to_contain_text(["Checks in 5 minutes"] * 3)
    expect(page.locator("#rates span")).to_have_text(["2 checks in 5 minutes", "2 deferrals in 5 minutes"])
    expect(page.locator("#quarantine-card")).to_be_hidden()
    expect(page.locator("#waiting tbody tr")).to_contain_text(["First attempt", MARKUP])
    expect(page.get_by_role("img", name="at most 0.")).to_be_visible()
    tab(1)
    page.keyboard.type("LONG")
    expect(page.locator("#waiting tbody tr")).to_have_count(1)
    expect(page.locator("#waiting-note")).to_contain_text(re.compile(r"complete for the last \d+ (s|min);"))
    tab(2)
    page.keyboard.press("Enter")
    expect(page.locator("#report")).to_contain_text(MARKUP[:30])
    assert page.locator("main img, main u").count() == 0
    assert_accessible(page)
    page.get_by_role("button", name="Pause").press("Enter")
    expect(page.locator("#overview")).to_have_class("stale")
    expect(page.locator("#summary strong")).to_have_text("Paused")
    expect(page.locator("#summary .ok")).to_have_count(0)
    assert page.title().startswith("Paused")
    page.get_by_role("button", name="Sign out").press("Enter")
    assert "example.net" not in page.content()
    page.keyboard.insert_text(web.token)
    page.keyboard.press("Enter")
    expect(page.locator("#pause")).to_have_text("Pause")
    with page.expect_request("**/overview"):
        expect(page.locator("#overview")).to_be_visible()
    page.get_by_role("button", name="Sign out").press("Enter")
    page.reload()
    expect(page.get_by_label("Link or token")).to_be_focused()


def test_busy_and_idle_hosts_show_rates_in_the_same_unit(page: Page, web: WebClient) -> None:
    """The counts are edited, because real checks would stay in the figures of the other tests for five minutes."""
    overview = json.loads(web.get("/overview", web.token)[1])
    rates = next(member["rates"] for member in overview["members"] if member.get("rates"))
    rates["checks"] = [5] * len(rates["checks"])
    page.route("**/overview", lambda route: route.fulfill(json=overview))
    page.goto(f"{web.url}#token={web.token}")
    expect(page.locator("#members")).to_contain_text("Checks a second")
    expect(page.locator("#members")).not_to_contain_text("Checks in 5 minutes")


def test_status_page_transfers_less_than_150_kb(page: Page, web: WebClient) -> None:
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


def test_status_page_counts_observers_separately_from_voters(
    page: Page, web: WebClient, cluster: ServedCluster, tmp_path: Path
) -> None:
    first = cluster.nodes[0]
    observer = Served("web1", tmp_path, *free_ports(2))
    token = str(first.client.members.invite("web1", observer=True))
    join_with_retries(
        observer.directory, address=first.place, token=token, node="web1", listen=observer.place, product=PRODUCT
    )
    observer.start()
    try:
        page.goto(f"{web.url}#token={web.token}")
        expect(page.locator("#summary")).to_contain_text("3 of 3 voters linked: 1 may fail. 1 of 1 observer linked.")
        observer.pause()
        expect(page.locator("#alarms")).to_contain_text("1 observer is down or unreachable: web1")
        expect(page.locator("#summary")).to_contain_text("3 of 3 voters linked: 1 may fail. 0 of 1 observer linked.")
        expect(page.locator("#members li").last).to_contain_text("web1unreachable")
        expect(page.locator("#members li").first).not_to_contain_text("web1")
        expect(page.locator("#waiting-note")).to_contain_text("except for mail at web1;")
        assert_accessible(page)
    finally:
        observer.kill()
        first.client.members.remove("web1")
    eventually(cluster.settled)


def test_status_page_shows_member_failures_and_recovery(
    page: Page, web: WebClient, cluster: ServedCluster, tmp_path: Path
) -> None:
    first, second, third = cluster.nodes
    page.goto(f"{web.url}#token={web.token}")
    summary = page.locator("#summary")
    try:
        third.pause()
        expect(page.locator("#members li").last).to_contain_text("unreachable")
        expect(page.locator("#alarms")).to_contain_text("mx3")
        expect(page.locator("#alarms")).to_contain_text("Remedy: on mx3: ")
        expect(page.locator("#alarms code").first).to_have_text("raftcluster status")
        assert "`" not in page.locator("#alarms").inner_text()
        assert_accessible(page)
        second.pause()
        expect(summary).to_contain_text("No quorum")
        expect(summary).to_contain_text("2 needed. The setting on_unavailable decides whether mail passes at mx1.")
        expect(page.locator("#alarms")).to_contain_text("the cluster accepts no changes")
        expect(page.locator("#alarms li", has_text="voters left, no quorum")).to_have_count(2)
        page.screenshot(path=tmp_path / "no-quorum.png")
        assert page.locator("#alarms li", has_text="accepts no changes").locator("p").count() == 1
        assert page.locator("#alarms li", has_text="voters left").locator("p").count() == 0
        assert_accessible(page)
        assert first.stop() == 0
        expect(summary).to_contain_text("This node does not answer")
        expect(summary).to_contain_text("needs a token from that host")
    finally:
        second.resume()
        third.resume()
    first.start()
    expect(summary).to_contain_text("All is well")
    web.control.revoke_web_tokens()
    expect(page.get_by_role("alert")).to_contain_text("revoked")
    assert "Traceback" not in first.log()
