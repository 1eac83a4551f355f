"""The triplets of a site that has run for months. Each follows from its number, so the load can repeat stored mail.

The shares are those of docs/cluster/install.md. The lowest numbers have expired in the last hour, the rest of the first
third waits for a retry, and the others have passed. Higher numbers than those of the site are new mail.
"""

import time
from typing import Final

from benchmarks.support import mail
from benchmarks.support.aged import ALIASES, RECORDS
from raftcluster import Mail
from raftcluster.mail.greylist.machine.checks import earned
from raftcluster.mail.greylist.machine.expiry import DAY_MS
from raftcluster.mail.greylist.machine.record import FRESH
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.request import CheckRequest

MEAN_LIFE_HOURS: Final = 132
"""Two million new triplets a day make a table of 11 million if they stay for this long."""
ORIGINS: Final = 2**14
KEPT_DAYS: Final = 30
"""The living triplets expire this long after their rows were made."""


class Population:
    """The mail and the rows of a site with this many triplets."""

    def __init__(self, triplets: int) -> None:
        self.triplets = triplets
        self.expired = range(triplets // MEAN_LIFE_HOURS)
        self.passed = range(triplets // 3, triplets)
        self._origins = list(mail.draw_origins(seed=1, count=ORIGINS))
        self._settings = SettingsRevision(0, {})
        self._settings.has_aliases = True
        self._now = int(time.time() * 1000)

    def mail(self, number: int) -> Mail:
        """Return the mail of a triplet."""
        client, name, sender, recipient, _ = self._origins[number % ORIGINS]
        return Mail(client, name, sender.replace("*", mail.spell(number)), recipient)

    def rows(self, number: int) -> list[tuple[str, bytes, bytes]]:
        """Return the table, key and value of a triplet's record, and of the aliases that a node stores with it."""
        request = CheckRequest("aged", b"aged", self._settings, self.mail(number))
        has_passed = number in self.passed
        first = self._now - 3 * DAY_MS
        expires = self._now + (-1 if number in self.expired else KEPT_DAYS) * DAY_MS
        record = FRESH.pack(first, first, expires, has_passed, 1, b"aged", 1, has_passed) + request.triplet
        aliases = [(ALIASES, alias, request.key) for alias in earned(request.aliases, has_passed)]
        return [(RECORDS, request.key, record), *aliases]
