"""Renews the manual's screenshot of the status page: `.venv/bin/python -m docs.generators.status_picture`.

It sends generated mail to three real nodes for the five minutes that the page's chart covers. `./run nightly browser`
installs Chromium and Playwright.
"""

import itertools
import random
import shutil
import tempfile
import time
from pathlib import Path

from playwright.sync_api import sync_playwright

from tests.long.monitoring.chromium import FLAGS, NO_LOOK_UPS
from tests.support.checkout import ROOT
from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import ServedCluster
from tests.support.web_client import WebClient, WebServed

PICTURE = ROOT / "docs" / "screenshots" / "status-page.png"
SECONDS = 330
CHECKS_PER_SECOND = 4
REGULAR_SENDERS = 12


def send_mail(cluster: ServedCluster) -> None:
    """Send mail from a few regular senders, who pass once the delay is over, and from some new ones."""
    draw = random.Random(1)
    end = time.monotonic() + SECONDS
    for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(REGULAR_SENDERS)):
        site = draw.randrange(REGULAR_SENDERS) if draw.random() < 0.85 else number
        domain = f"{('shop', 'news', 'bank', 'press')[site % 4]}{site}.example"
        with PolicyClient(draw.choice(cluster.nodes).policy) as postfix:
            postfix.ask(
                client_address=f"2001:db8:{site:x}::25",
                client_name=f"mail.{domain}",
                sender=f"info@{domain}",
                recipient=f"{('sales', 'support', 'accounts')[site % 3]}@example.org",
                instance=str(number),
            )
        time.sleep(draw.expovariate(CHECKS_PER_SECOND))


def main() -> None:
    """Start the cluster and the browser, send the mail, and save the picture."""
    with (
        tempfile.TemporaryDirectory() as folder,
        ServedCluster(Path(folder), 3, WebServed) as cluster,
        sync_playwright() as driver,
    ):
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled)
        web = WebClient(cluster.nodes[0].directory)
        browser = driver.chromium.launch(executable_path=shutil.which("chromium"), args=[*FLAGS, NO_LOOK_UPS])
        page = browser.new_page(ignore_https_errors=True, viewport={"width": 1200, "height": 1130})
        send_mail(cluster)
        page.goto(f"{web.url}#token={web.token}")
        page.locator("#waiting tbody tr").first.wait_for()
        page.screenshot(path=PICTURE)


if __name__ == "__main__":
    main()
