"""Cluster formation with random start orders and kills, and the replacement of a wiped host.

FORMINGS sets the number of runs.
"""

import os
import random
import shutil
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.mail_hosts.forming_hosts import LISTED, FormingHosts, forming_hosts
from tests.support.helpers import SEED

pytestmark = pytest.mark.nightly(part="mail-hosts")

FORMINGS = int(os.environ.get("FORMINGS", "50"))
TARGET_SECONDS = 15
STEPS = ("", "founds cluster", "joins cluster", "forming: generation", "mx2 joins", "mx3 joins")
"""A kill waits for one of these texts in the logs, so that kills meet every step on slow and on fast machines alike.
The empty text is there from the start.
"""


def form(site: FormingHosts, draw: random.Random) -> float:
    """The seconds from the last start until the cluster is formed."""

    def pause(longest: float) -> None:
        """Draw the moment of a start or a kill."""
        threading.Event().wait(draw.uniform(0, longest))

    for number in draw.sample(LISTED, len(LISTED)):
        pause(0.5)
        site.start(number)
    for step in sorted(draw.choices(STEPS, k=draw.randint(1, 3)), key=STEPS.index):
        site.wait_for(step)
        pause(0.3)
        site.kill(victim := draw.choice(LISTED))
        pause(0.5)
        site.start(victim)
    started = time.monotonic()
    site.formed()
    return time.monotonic() - started


@pytest.fixture(scope="module")
def seconds() -> Iterator[list[float]]:
    """Collect the duration of each run, and print a summary at the end."""
    found: list[float] = []
    yield found
    if found:
        within = sum(each <= TARGET_SECONDS for each in found)
        print(f"\n{within} of {len(found)} within {TARGET_SECONDS} s", end="; ")
        print(f"median {statistics.median(found):.1f} s, longest {max(found):.1f} s")


@pytest.mark.parametrize("run", range(FORMINGS))
def test_cluster_forms_despite_random_kills(tmp_path: Path, seconds: list[float], run: int) -> None:
    with forming_hosts(tmp_path) as site:
        seconds.append(form(site, random.Random(f"{SEED}/{run}")))
    print(f"seed {SEED}, forming {run}: one cluster after {seconds[-1]:.1f} s, load {os.getloadavg()[0]:.1f}")


@pytest.mark.timeout(600)
def test_wiped_host_rejoins_despite_repeated_crashes(tmp_path: Path) -> None:
    with forming_hosts(tmp_path) as site:
        for number in LISTED:
            site.start(number)
        cluster = site.formed()
        site.kill(1)
        emptied = time.monotonic()
        shutil.rmtree(tmp_path / "mx1")
        for step in ("the former mx1 will be replaced", "mx1 joins cluster", "raftcluster.forming: generation"):
            for log in tmp_path.glob("*.log"):
                log.write_text("")
            site.start(1)
            site.wait_for(step)
            site.kill(1)
        site.start(1)
        assert site.formed() == cluster
        print(f"mx1 votes again {time.monotonic() - emptied:.1f} s after it was emptied, load {os.getloadavg()[0]:.1f}")
