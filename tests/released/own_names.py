"""Objects of a program for release 0.2, whose own members have names that their ready-made bases have gained since."""

from __future__ import annotations

from raftcluster.objects import Queue, Set, Table, command


class Popping:
    update = Table(int)

    @command
    def pop(self, count: int) -> int:
        self.update["popped"] = self.update.get("popped", 0) + count
        return self.update["popped"]


class Tags(Set[str], Popping, name="tags"):  # type: ignore[misc]
    @command
    def remove(self, prefix: str) -> int:  # type: ignore[override]
        return sum(self.discard(each) for each in list(self) if each.startswith(prefix))


class Clearing:
    fail = Table(int)

    @command
    def clear(self, count: int) -> int:
        self.fail["cleared"] = self.fail.get("cleared", 0) + count
        return self.fail["cleared"]


class Chores(Queue[str], Clearing, name="chores"):  # type: ignore[misc]
    @command
    def retry(self, item: str) -> int:  # type: ignore[override]
        """Put the item, and return how many the queue has."""
        self.put(item, bound=10)
        return len(self)

    def schedule(self, item: str) -> int:  # type: ignore[override]
        return self.retry(item.lower())
