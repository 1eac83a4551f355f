"""An object of a program for release 0.7, whose commands write to a table while they iterate over it."""

from __future__ import annotations

from raftcluster.objects import Replicated, Table, command


class Retries(Replicated, name="retries"):
    due = Table(bool, key=tuple[str, int, int])

    @command
    def postpone(self, group: str, count: int) -> list[int]:
        """Add `count` rows that are due at 0, postpone each by 1, and return the distinct due times."""
        for number in range(count):
            self.due[group, 0, number] = True
        for _, when, number in self.due.keys(prefix=(group,)):
            del self.due[group, when, number]
            self.due[group, when + 1, number] = True
        return sorted({when for _, when, _ in self.due.keys(prefix=(group,))})

    @command
    def add_once(self, group: str) -> bool:
        """Use a method that tables lack in release 0.7."""
        return self.due.setdefault((group, 0, 0), True)
