"""The replicated classes and the settings of the walk's product."""

from dataclasses import dataclass

from raftcluster.objects import Dict, Queue, Replicated, Table, command, merges, read

CLUSTER = "mail"


class Jobs(Queue[str], name="jobs"):
    @read
    def contents(self) -> list[str]:
        """Return all items, also the taken ones and the dead letters."""
        return list(self._items.values())


class DelayedJobs(Jobs, name="delayed"):
    """A queue whose items are not due before the walk ends."""


class Reputation(Replicated, name="reputation"):
    """Counts that a join adds up. Each mail has a row of its own, and all hosts also count in the row `TOTAL`."""

    TOTAL = "total"
    mails = Table(int)

    @command
    def count(self, mail: str) -> None:
        for key in (mail, self.TOTAL):
            self.mails[key] = self.mails.get(key, 0) + 1

    @merges(mails)
    def merge_mails(self, key: str, count: int, known: int | None) -> None:
        self.mails[key] = self.mails.get(key, 0) + count - (known or 0)

    @read
    def counts(self) -> dict[str, int]:
        return dict(self.mails.items())


class Routes(Dict[str, int], name="routes"):
    """A class that says nothing about merging."""


@dataclass
class Settings:
    per_hour: int = 100


CLASSES = (Jobs, DelayedJobs, Reputation, Routes)
