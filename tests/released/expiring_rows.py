"""An object of a program for release 0.8, which stores every count and every first row that its commands see."""

from __future__ import annotations

from itertools import islice

from raftcluster import Rejected
from raftcluster.objects import Replicated, Table, command


class Quotas(Replicated, name="quotas"):
    used = Table(int, key=int)
    counts = Table(tuple[int, int], key=int)
    ends = Table(list[int], key=int)

    @command
    def use(self, first: int, is_rejected: bool) -> int:
        """Write 700 rows, of which some have expired already and the others will soon, and return their count."""
        before = len(self.used)
        ends = [*islice(self.used, 2), *islice(reversed(self.used), 2)]
        self.ends[len(self.ends)] = ends
        for user in ends[::2]:
            self.used.delete(user)
        for user in range(first, first + 700):  # Runs of neighbors expire together.
            self.used.set(user, 1, expires=self.now + user // 25 % 7 * 0.02)
        self.counts[len(self.counts)] = (before, len(self.used))
        if is_rejected:
            raise Rejected("the writes are undone")
        return len(self.used)
