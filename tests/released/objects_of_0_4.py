"""A program's replicated object that needs release 0.4, because one of its commands calls `Queue.find`.

As those of `objects`, this class never changes.
"""

from typing import Any

from raftcluster.objects import Queue, Replicated, Table, command
from tests.released.objects import YEAR


class Reminders(Queue[str], name="reminders"):
    latest = Table(int)

    @command
    def replace(self, user: str, text: str) -> str | None:
        """Schedule a reminder in place of the user's latest one, and return the text of that one."""
        number = self.latest.get(user, 0)
        former = self.find(number)
        self.discard(number)
        self.latest[user] = self.schedule(text, delay=YEAR)
        return former


CLASSES: tuple[type[Replicated], ...] = (Reminders,)


def fill(host: Any, user: str) -> None:
    """Store a reminder of this user, through a node or a worker."""
    Reminders(host).replace(user, f"{user}: first")


def check(host: Any, user: str) -> None:
    """Assert that the reminder of `fill` is there, and replace it."""
    reminders = Reminders(host)
    assert reminders.replace(user, f"{user}: second") == f"{user}: first"
    assert reminders.find(reminders.latest[user]) == f"{user}: second"
