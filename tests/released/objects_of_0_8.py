"""A program's replicated object that needs release 0.8: snapshot iteration, and `pop`, `setdefault` and `update`.

As those of `objects`, this class never changes.
"""

from typing import Any

from raftcluster.objects import Replicated, Table, command
from tests.released.objects import YEAR, rejection

DAYS = range(40)
"""These rows take three pages of an iteration. Without a snapshot, the later pages would show the command's writes."""


class Quotas(Replicated, name="quotas"):
    left = Table(int, key=tuple[str, int])
    plans = Table(str)

    @command
    def enroll(self, user: str, plan: str) -> str:
        """Give the user this plan unless there is one, and return the plan in force."""
        return self.plans.setdefault(user, plan, ttl=YEAR)

    @command
    def leave(self, user: str, must_exist: bool) -> str | None:
        """Remove the user's plan, and return it."""
        return self.plans.pop(user) if must_exist else self.plans.pop(user, None)

    @command
    def grant(self, user: str, amount: int) -> None:
        """Set the quota of each of `DAYS`, from a mapping and from pairs."""
        first, *others = DAYS
        self.left.update({(user, first): amount})
        self.left.update((((user, day), amount) for day in others), ttl=YEAR)

    @command
    def carry_over(self, user: str, reverse: bool) -> list[int]:
        """Add each day's quota to that of the day that is visited next, and return what the iteration has yielded."""
        seen = []
        for (_, day), amount in self.left.items(prefix=(user,), reverse=reverse):
            seen.append(amount)
            following = user, day - 1 if reverse else day + 1
            if following in self.left:
                self.left[following] += amount
        return seen

    @command
    def postpone(self, user: str) -> list[int]:
        """Move each row behind all others, and return the days that were visited."""
        seen = []
        for _, day in self.left.keys(prefix=(user,)):
            seen.append(day)
            self.left[user, day + len(DAYS)] = self.left.pop((user, day))
        return seen

    @command
    def revoke(self, user: str) -> list[int]:
        """Delete the user's rows in a nested iteration, and return how many it found in each turn of the outer one."""
        return [
            sum(self.left.delete(key) for key in self.left.keys(prefix=(user,))) for _ in self.left.keys(prefix=(user,))
        ]


CLASSES: tuple[type[Replicated], ...] = (Quotas,)


def fill(host: Any, user: str) -> None:
    """Store a plan and quotas of this user, through a node or a worker."""
    quotas = Quotas(host)
    quotas.enroll(user, "basic")
    quotas.grant(user, 1)
    quotas.carry_over(user, reverse=False)
    quotas.postpone(user)


def check(host: Any, user: str) -> None:
    """Assert that all which `fill` has stored is there, and that commands iterate over snapshots. This removes it."""
    quotas, count = Quotas(host), len(DAYS)
    assert quotas.carry_over(user, reverse=True) == [2] * (count - 1) + [1]
    assert list(quotas.left.values(prefix=(user,))) == [3] + [4] * (count - 2) + [2]
    assert quotas.postpone(user) == [day + count for day in DAYS]
    assert quotas.revoke(user) == [count] + [0] * (count - 1)
    assert quotas.enroll(user, "premium") == "basic"
    assert quotas.leave(user, must_exist=True) == "basic"
    assert quotas.leave(user, must_exist=False) is None
    assert rejection(quotas.leave, user, must_exist=True) == "NoSuchKey"
