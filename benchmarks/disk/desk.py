"""Measures how soon the help desk shows a waiting mail, at hosts whose mail logs are full."""

import time
from contextlib import closing
from random import Random
from typing import Final

from benchmarks.disk.population import KEPT_DAYS, Population
from benchmarks.disk.rented_host import RentedHost
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.maillog.cluster_logs import FOLDER
from raftcluster.mail.maillog.entry import Decision
from raftcluster.mail.maillog.files import Appender
from raftcluster.mail.maillog.settings import MailLogSettings
from tests.support.web_client import WebClient

CHECKS_A_MINUTE: Final = 4_000_000 // (24 * 60)
LOGGED_MINUTES: Final = 15 * 60
"""By default, each of three hosts keeps about this much of its mail log."""
SOUGHT_MINUTES: Final = (10, 180, 360, 720)
"""The last host has deferred a sought sender this many minutes ago. Each of them has written only once."""
NEW: Final = Verdict("defer", "new", seconds_left=300)
KNOWN: Final = Verdict("pass", "known")


def write_logs(hosts: list[RentedHost], population: Population) -> None:
    """Give the stopped hosts the mail logs of the last hours. Half of the checks are deferrals."""
    random = Random("logs")
    waiting = range(_sought(population, LOGGED_MINUTES), population.passed.start)
    now = time.time()

    def decision(age: int, number: int) -> Decision:
        mail = population.mail(number)
        mail = mail._replace(helo=str(mail.client_name), instance=f"{random.getrandbits(80):x}")
        return now - 60 * age, "policy", mail, KNOWN if number in population.passed else NEW, ""

    for host in hosts:
        with closing(Appender(host.path / FOLDER, MailLogSettings(), is_date_certain=lambda: True)) as log:
            for age in range(LOGGED_MINUTES, 0, -1):
                half = CHECKS_A_MINUTE // len(hosts) // 2
                numbers = random.choices(waiting, k=half) + random.choices(population.passed, k=half)
                if host is hosts[-1] and age in SOUGHT_MINUTES:
                    numbers.append(_sought(population, age))
                log.append([decision(age, number) for number in numbers])


def search(hosts: list[RentedHost], population: Population, *, is_cold: bool) -> None:
    """Search at the first host as the page does, and print the time until the logs give a mail or end."""
    web = WebClient(hosts[0].path)
    # The prepared triplets are some days old, and the desk takes only a record that was tried within the window.
    web.control.greylist.configure({"window": KEPT_DAYS * 86_400}, deadline=60)
    web.desk("session")
    texts = {
        f"a sender of {age} minutes ago": population.mail(_sought(population, age)).sender for age in SOUGHT_MINUTES
    }
    texts["a recipient"] = population.mail(0).recipient
    for what, text in texts.items():
        if is_cold:
            for host in hosts:
                host.evict()
        before = hosts[-1].usage()
        began = time.monotonic()
        part = web.desk("waiting", address=text)
        while not part["progress"] and not any("recipient" in row for row in part["mails"]):
            part = web.desk("waiting", address=text, after=part["next"])
        seconds = time.monotonic() - began
        after = hosts[-1].usage()
        print(
            f"the help desk, {what}: {len(part['mails'])} rows after {seconds:.2f} s; the last host has used "
            f"{after.cpu_seconds - before.cpu_seconds:.2f} s of a core, "
            f"and read {(after.read_bytes - before.read_bytes) / 1e6:.0f} MB"
        )


def _sought(population: Population, age: int) -> int:
    """Return the number of the waiting triplet that is sought at this age in minutes."""
    return population.expired.stop + age
